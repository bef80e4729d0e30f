//! Images of real PostgreSQL, with the layout, the user and the entrypoint of the official ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::json;

use super::guestbook::{create_once, layer_of};
use crate::applications::{self, SERVER_UID};
use crate::clients::Client;
use crate::image::write_image;
use crate::layer::{Layer, LayerFiles};
use crate::run;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Postgres {
    /// Really the version of this host's Debian.
    Debian15,
    /// Really the version of Debian unstable.
    Unstable17,
    Conda18,
}

impl Postgres {
    fn major(self) -> u32 {
        match self {
            Self::Debian15 => 15,
            Self::Unstable17 => 17,
            Self::Conda18 => 18,
        }
    }

    #[must_use]
    pub fn image(self) -> String {
        format!("postgres:{}", self.major())
    }

    /// The path at which the image expects a volume.
    #[must_use]
    pub fn volume(self) -> &'static str {
        if self == Self::Conda18 { "/var/lib/postgresql" } else { "/var/lib/postgresql/data" }
    }

    /// The archive of the image. Its first use downloads it.
    pub fn archive(self) -> Result<PathBuf> {
        let dir = create_once(&format!("postgres-{}-image", self.major()), |debian, dir| {
            let programs = match self {
                Self::Debian15 => layer_of(debian, &["postgresql"])?,
                Self::Unstable17 => pack(
                    Client::NewPostgres,
                    "usr/lib usr/share/postgresql usr/share/zoneinfo",
                    dir,
                )?,
                Self::Conda18 => pack(
                    Client::CondaPostgres,
                    "--transform=s,^,usr/lib/postgresql/18/,S bin lib share",
                    dir,
                )?,
            };
            self.write(&applications::base(&debian.base()?)?, &programs, &dir.join("postgres.tar"))
        })?;
        Ok(dir.join("postgres.tar"))
    }

    fn write(self, base: &Layer, programs: &Layer, output: &Path) -> Result<()> {
        let mut files = LayerFiles::default();
        files.add_dir(&self.volume()[1..], 0o1777, SERVER_UID)?;
        files.add_dir("var/run/postgresql", 0o755, SERVER_UID)?;
        files.add_dir("tmp", 0o1777, 0)?;
        add_users(&mut files)?;
        let entrypoint = include_bytes!("docker-entrypoint.sh");
        files.add_file("usr/local/bin/docker-entrypoint.sh", 0o755, entrypoint)?;
        let major = self.major();
        let data = if self == Self::Conda18 { "18/docker" } else { "data" };
        // The real version depends on Debian.
        let real =
            ["15", "16", "17", "18", "19"].map(|real| format!("/usr/lib/postgresql/{real}/bin"));
        let settings = json!({
            "Env": [
                format!("PATH=/usr/local/bin:{}:/usr/sbin:/usr/bin", real.join(":")),
                format!("PGDATA=/var/lib/postgresql/{data}"),
                format!("PG_MAJOR={major}"),
            ],
            "Volumes": { self.volume(): {} },
            "Entrypoint": ["docker-entrypoint.sh"],
            "Cmd": ["postgres"],
            "StopSignal": "SIGINT",
        });
        write_image(&self.image(), &settings, &[base, programs, &files.finish()?], output)
    }
}

pub(super) fn add_users(files: &mut LayerFiles) -> Result<()> {
    let users = format!(
        "root:x:0:0::/root:/bin/sh\npostgres:x:{SERVER_UID}:{SERVER_UID}::/var/lib/postgresql:/bin/sh\n"
    );
    files.add_file("etc/passwd", 0o644, users.as_bytes())?;
    files.add_file("etc/group", 0o644, format!("root:x:0:\npostgres:x:{SERVER_UID}:\n").as_bytes())
}

/// A layer with the files of a download that `arguments` selects for tar.
fn pack(client: Client, arguments: &str, dir: &Path) -> Result<Layer> {
    let root = client.install().context("failed to download PostgreSQL")?;
    let archive = dir.join("files.tar");
    let mut tar = Command::new("tar");
    tar.current_dir(root).args(["--exclude=libLLVM*", "--exclude=perl*", "--exclude=*.a", "-cf"]);
    run(tar.arg(&archive).args(arguments.split(' ')))?;
    let layer = Layer::pack(&fs::read(&archive)?)?;
    fs::remove_file(archive)?;
    Ok(layer)
}
