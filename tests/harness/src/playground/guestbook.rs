//! The example of the guide to PostgreSQL. Its images are large, so they are only made on request.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::json;

use crate::applications;
use crate::clients;
use crate::debian::Debian;
use crate::image::write_image;
use crate::layer::{Layer, LayerFiles};

/// pip cannot download in the playground, so the image already has what the example installs.
const PYTHON_PACKAGES: [&str; 5] =
    ["python3-pip", "alembic", "gunicorn", "python3-flask", "python3-psycopg2"];

/// The archive of the image `python:3`.
pub(super) fn python_archive() -> Result<PathBuf> {
    let dir = create_once("guestbook", |debian, dir| {
        let settings = json!({ "Env": ["PIP_BREAK_SYSTEM_PACKAGES=1", "PIP_NO_INDEX=1"] });
        let layers = [&applications::base(&debian.base()?)?, &layer_of(debian, &PYTHON_PACKAGES)?];
        write_image("python:3", &settings, &layers, &dir.join("python.tar"))
    })?;
    Ok(dir.join("python.tar"))
}

/// The archive of an image with this name. Tests cannot download in a build, so it already has these
/// packages of this host's Debian, and its `apt-get` only fails if a Dockerfile asks for others.
pub fn debian_archive(image: &str, packages: &[&str]) -> Result<PathBuf> {
    let dir = create_once(&format!("{image}-{}", packages.join("-")), |debian, dir| {
        let apt_get = format!(
            "#!/bin/sh\ncase $* in update | upgrade* | *' --no-install-recommends {}') ;; *) exit 100 ;; esac\n",
            packages.join(" ")
        );
        let mut files = LayerFiles::default();
        files.add_dir("usr/local/bin", 0o755, 0)?;
        files.add_file("usr/bin/apt-get", 0o755, apt_get.as_bytes())?;
        super::postgres::add_users(&mut files)?;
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
