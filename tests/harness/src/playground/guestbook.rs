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

/// PostgreSQL 15 and 17 are really the versions of this host's Debian and of Debian unstable.
pub(super) const IMAGES: [(&str, &str); 2] =
    [("library/python:3", "python.tar"), ("library/postgres:17", "new.tar")];
pub(super) const POSTGRES_IMAGE: &str = "library/postgres:15";

/// pip cannot download in the playground, so the image already has what the example installs.
const PYTHON_PACKAGES: [&str; 5] =
    ["python3-pip", "alembic", "gunicorn", "python3-flask", "python3-psycopg2"];
const POSTGRES_CLIENTS: [&str; 6] =
    ["createdb", "dropdb", "pg_dump", "pg_isready", "pg_restore", "psql"];
/// Debian's own wrapper for these clients needs Perl.
const CLIENT_WRAPPER: &str = "#!/bin/sh\nexec /usr/lib/postgresql/*/bin/\"${0##*/}\" \"$@\"\n";

/// The directory with the archives of [`IMAGES`].
pub(super) fn directory() -> Result<PathBuf> {
    create_once("guestbook", write_images)
}

/// The archive of [`POSTGRES_IMAGE`], which the story test uses without the others.
pub fn postgres_archive() -> Result<PathBuf> {
    let dir = create_once("postgres-image", |debian, dir| {
        let base = applications::base(&debian.base()?)?;
        write_postgres(&base, &layer_of(debian, &["postgresql"])?, &dir.join("postgres.tar"))
    })?;
    Ok(dir.join("postgres.tar"))
}

/// The archive of an image with this name. Tests cannot download in a build, so it already has these
/// packages of this host's Debian, and its `apt-get` only fails if a Dockerfile asks for others.
pub fn debian_archive(image: &str, packages: &[&str]) -> Result<PathBuf> {
    let dir = create_once(&format!("{image}-{}", packages.join("-")), |debian, dir| {
        let apt_get = format!(
            "#!/bin/sh\ncase $* in update | upgrade* | *' --no-install-recommends {}') ;; *) exit 100 ;; esac\n",
            packages.join(" ")
        );
        let users = format!(
            "root:x:0:0::/root:/bin/sh\npostgres:x:{SERVER_UID}:{SERVER_UID}::/var/lib/postgresql:/bin/sh\n"
        );
        let mut files = LayerFiles::default();
        files.add_dir("usr/local/bin", 0o755, 0)?;
        files.add_file("usr/bin/apt-get", 0o755, apt_get.as_bytes())?;
        files.add_file("etc/passwd", 0o644, users.as_bytes())?;
        let groups = format!("root:x:0:\npostgres:x:{SERVER_UID}:\n");
        files.add_file("etc/group", 0o644, groups.as_bytes())?;
        let layers =
            [&applications::base(&debian.base()?)?, &layer_of(debian, packages)?, &files.finish()?];
        write_image(image, &json!({ "Cmd": ["sh"] }), &layers, &dir.join("debian.tar"))
    })?;
    Ok(dir.join("debian.tar"))
}

/// Returns a directory that is kept with other downloads. `write` fills it if it is missing.
pub(crate) fn create_once(
    name: &str,
    write: impl FnOnce(&Debian, &Path) -> Result<()>,
) -> Result<PathBuf> {
    let downloads = clients::directory()?;
    let dir = downloads.join(name);
    let lock = File::create(dir.with_extension("lock"))?;
    lock.lock()?;
    if !dir.exists() {
        let partial = dir.with_extension("partial");
        fs::create_dir_all(&partial)?;
        write(&Debian::open(&downloads.join("debian"))?, &partial)?;
        fs::rename(partial, &dir)?;
    }
    Ok(dir)
}

pub(crate) fn layer_of(debian: &Debian, names: &[&str]) -> Result<Layer> {
    let mut files = LayerFiles::default();
    for package in applications::needed_packages(debian, names)? {
        files.add_package(&package)?;
    }
    files.finish()
}

fn write_images(debian: &Debian, dir: &Path) -> Result<()> {
    let base = applications::base(&debian.base()?)?;
    let settings = json!({ "Env": ["PIP_BREAK_SYSTEM_PACKAGES=1", "PIP_NO_INDEX=1"] });
    let python = layer_of(debian, &PYTHON_PACKAGES)?;
    write_image("python:3", &settings, &[&base, &python], &dir.join("python.tar"))?;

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
        "Env": ["PGDATA=/var/lib/postgresql/data", "PG_MAJOR=15"],
        "Volumes": { "/var/lib/postgresql/data": {} },
        "Entrypoint": ["entrypoint.sh"],
        "Cmd": ["postgres", "--listen_addresses=*", "--jit=off"],
        "StopSignal": "SIGINT",
    });
    write_image("postgres:1", &settings, &[base, programs, &files.finish()?], output)
}
