//! The images in the playground's mirror of Docker Hub. They have the names of the official images,
//! but are made of Debian packages, so that the playground needs no other server than apt's.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::json;
use test_machine::busybox;

use crate::applications::{self, Packages};
use crate::authority::self_signed;
use crate::clients::{self, Client};
use crate::debian::Debian;
use crate::image::write_image;
use crate::layer::{Layer, LayerFiles};
use crate::run;

/// The name of each image in the mirror, and its file in [`directory`].
pub const IMAGES: [(&str, &str); 4] = [
    ("library/busybox:1.37", "busybox.tar"),
    ("library/nginx:1.29", "nginx.tar"),
    ("library/redis:7", "redis.tar"),
    ("restic/restic:0.18.1", "restic.tar"),
];

/// The directory with the archives of [`IMAGES`], and with the files `s3.crt` and `s3.key` of the S3
/// server, which the image of restic trusts. It is created once, and kept with other downloads.
pub fn directory() -> Result<PathBuf> {
    let downloads = clients::directory()?;
    let lock = File::create(downloads.join("playground.lock"))?;
    lock.lock()?;
    let dir = downloads.join("playground");
    if !dir.exists() {
        let partial = dir.with_extension("partial");
        fs::create_dir_all(&partial)?;
        let debian = Debian::open(&downloads.join("debian"))?;
        Packages::download(&debian, &["nginx", "redis"])?.write_images(&partial)?;
        write_restic(&applications::base(&debian.base()?)?, &partial)?;
        write_busybox(&partial)?;
        fs::rename(partial, &dir)?;
    }
    Ok(dir)
}

fn write_restic(base: &Layer, dir: &Path) -> Result<()> {
    let program = Client::DebianRestic.install().context("failed to download restic")?;
    let mut files = LayerFiles::default();
    files.add_file("usr/bin/restic", 0o755, &fs::read(program)?)?;
    let certificate = fs::read(self_signed(dir, "s3", "DNS:s3.example.com")?)?;
    files.add_file("etc/ssl/certs/ca-certificates.crt", 0o644, &certificate)?;
    let settings = json!({ "Entrypoint": ["/usr/bin/restic"] });
    write_image("restic:1", &settings, &[base, &files.finish()?], &dir.join("restic.tar"))
}

fn write_busybox(dir: &Path) -> Result<()> {
    let root = dir.join("root");
    busybox::unpack(&root)?;
    let script = "mkdir -pm 1777 tmp; for name in $(bin/busybox --list); do \
                  [ -e bin/$name ] || ln -s busybox bin/$name; done; tar -cf ../files.tar *";
    run(Command::new("sh").args(["-ec", script]).current_dir(&root))?;
    let layer = Layer::pack(&fs::read(dir.join("files.tar"))?)?;
    write_image("busybox:1", &json!({ "Cmd": ["sh"] }), &[&layer], &dir.join("busybox.tar"))
}
