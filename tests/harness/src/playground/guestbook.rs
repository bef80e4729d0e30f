//! The example of the guide to PostgreSQL. Its images are large, so they are only made on request.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::applications::{self, SERVER_UID};
use crate::clients::{self, Client};
use crate::debian::Debian;
use crate::image::write_image;
use crate::layer::{Layer, LayerFiles};
use crate::run;

/// The two versions of PostgreSQL are really those of this host's Debian and of Debian unstable.
pub(super) const IMAGES: [(&str, &str); 3] = [
    ("library/python:3", "python.tar"),
    ("library/postgres:15", "old.tar"),
    ("library/postgres:17", "new.tar"),
];

/// pip cannot download in the playground, so the image already has what the example installs.
const PYTHON_PACKAGES: [&str; 5] =
    ["python3-pip", "alembic", "gunicorn", "python3-flask", "python3-psycopg2"];
const POSTGRES_CLIENTS: [&str; 6] =
    ["createdb", "dropdb", "pg_dump", "pg_isready", "pg_restore", "psql"];
/// Debian's own wrapper for these clients needs Perl.
const CLIENT_WRAPPER: &str = "#!/bin/sh\nexec /usr/lib/postgresql/*/bin/\"${0##*/}\" \"$@\"\n";

/// The directory with the archives of [`IMAGES`]. It is created once, and kept with other downloads.
pub(super) fn directory() -> Result<PathBuf> {
    let downloads = clients::directory()?;
    let lock = File::create(downloads.join("guestbook.lock"))?;
    lock.lock()?;
    let dir = downloads.join("guestbook");
    if !dir.exists() {
        let partial = dir.with_extension("partial");
        fs::create_dir_all(&partial)?;
        write_images(&Debian::open(&downloads.join("debian"))?, &partial)?;
        fs::rename(partial, &dir)?;
    }
    Ok(dir)
}

fn write_images(debian: &Debian, dir: &Path) -> Result<()> {
    let base = applications::base(&debian.base()?)?;
    let layer_of = |names: &[&str]| -> Result<Layer> {
        let mut files = LayerFiles::default();
        for package in applications::needed_packages(debian, names)? {
            files.add_package(&package)?;
        }
        files.finish()
    };
    let settings = json!({ "Env": ["PIP_BREAK_SYSTEM_PACKAGES=1", "PIP_NO_INDEX=1"] });
    write_image(
        "python:3",
        &settings,
        &[&base, &layer_of(&PYTHON_PACKAGES)?],
        &dir.join("python.tar"),
    )?;
    write_postgres(&base, &layer_of(&["postgresql"])?, &dir.join("old.tar"))?;

    let root = Client::NewPostgres.install().context("failed to download PostgreSQL")?;
    let archive = dir.join("files.tar");
    let mut tar = Command::new("tar");
    tar.current_dir(root).args(["--exclude=libLLVM*", "--exclude=perl*", "-cf"]).arg(&archive);
    run(tar.args(["usr/lib", "usr/share/postgresql", "usr/share/zoneinfo"]))?;
    write_postgres(&base, &Layer::pack(&fs::read(&archive)?)?, &dir.join("new.tar"))?;
    Ok(fs::remove_file(archive)?)
}

/// Writes an image with the paths of the official one.
fn write_postgres(base: &Layer, programs: &Layer, output: &Path) -> Result<()> {
    let mut files = LayerFiles::default();
    files.add_dir("var/lib/postgresql/data", 0o700, SERVER_UID)?;
    files.add_dir("var/run/postgresql", 0o755, SERVER_UID)?;
    files.add_file(
        "usr/local/bin/entrypoint.sh",
        0o755,
        include_bytes!("../applications/postgres.sh"),
    )?;
    for name in POSTGRES_CLIENTS {
        files.add_file(&format!("usr/local/bin/{name}"), 0o755, CLIENT_WRAPPER.as_bytes())?;
    }
    let settings = json!({
        "User": "server",
        "Env": ["PGDATA=/var/lib/postgresql/data"],
        "Volumes": { "/var/lib/postgresql/data": {} },
        "Entrypoint": ["entrypoint.sh"],
        "Cmd": ["postgres", "--listen_addresses=*", "--jit=off"],
        "StopSignal": "SIGINT",
    });
    write_image("postgres:1", &settings, &[base, programs, &files.finish()?], output)
}
