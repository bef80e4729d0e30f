//! The server of the guide to moving in: Docker's real engine, on which Docker Compose runs WordPress
//! with MariaDB. The downloads are large, so they are only made on request.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::json;

use super::Playground;
use super::guestbook::{create_once, layer_of};
use crate::clients::Client;
use crate::debian::Debian;
use crate::image::write_image;
use crate::{applications, dockerd, run, words};

macro_rules! published_files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../e2e/published/", $name)))),*]
    };
}

const FILES: [(&str, &str); 7] = published_files!(
    "images/mariadb/Dockerfile",
    "images/mariadb/entrypoint.sh",
    "images/set-up-php.sh",
    "images/wordpress/Dockerfile",
    "images/wordpress/entrypoint.sh",
    "images/wordpress/wp-config.php",
    "wordpress/visitor.sh"
);

/// Each Dockerfile starts from the image `packages:NAME`, which has these Debian packages.
const PACKAGES: [(&str, &str); 2] = [
    ("mariadb", include_str!("../../../e2e/published/images/mariadb/packages")),
    ("wordpress", include_str!("../../../e2e/published/images/wordpress/packages")),
];

impl Playground {
    /// Fills the directory `blog`, from which `install.sh` sets up a machine.
    pub(super) fn provide_blog(&self) -> Result<()> {
        let archives = create_once("blog", write_images)?;
        for (name, _) in PACKAGES {
            let archive = archives.join(format!("{name}.tar"));
            self.registry.add(&format!("library/packages:{name}"), &archive)?;
        }
        for (file, content) in FILES {
            self.write(&format!("blog/{file}"), content)?;
        }
        self.write("blog/install.sh", include_str!("blog.sh"))?;
        self.write("blog/dockerd.sh", dockerd::SCRIPT)?;
        // The machines have their own /root and /home, which may hide the downloads.
        for (client, name) in [
            (Client::Dockerd, "system"),
            (Client::DebianCli, "docker"),
            (Client::DebianCompose, "docker-compose"),
        ] {
            let source =
                client.install().with_context(|| format!("failed to download {client:?}"))?;
            run(Command::new("cp").arg("-aT").arg(source).arg(self.file("blog").join(name)))?;
        }
        Ok(fs::create_dir_all(self.file("blog/engine"))?)
    }
}

fn write_images(debian: &Debian, dir: &Path) -> Result<()> {
    let base = applications::base(&debian.base()?)?;
    for (name, packages) in PACKAGES {
        let layers = [&base, &layer_of(debian, &words(packages))?];
        let archive = dir.join(format!("{name}.tar"));
        write_image(&format!("packages:{name}"), &json!({}), &layers, &archive)?;
    }
    Ok(())
}
