//! The example `deploy/examples/postgres-cluster`: its files, its base image, and a client.

mod connection;
mod writer;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde_json::json;

pub use self::connection::Connection;
pub use self::writer::{Write, Writer};
use crate::applications::{self, SERVER_UID};
use crate::image::write_image;
use crate::layer::LayerFiles;
use crate::playground::{create_once, layer_of};
use crate::{Node, words};

/// The image with which the example's Dockerfile begins.
pub const BASE_IMAGE: &str = "debian:12";
/// The services that run PostgreSQL.
pub const MEMBERS: [&str; 3] = ["pg_db1", "pg_db2", "pg_db3"];
/// The port at which [`PUBLISHING_OVERRIDE`] makes each node lead to the leader.
pub const PORT: u16 = 5432;
/// A `compose.override.yaml` for clients outside of the swarm.
pub const PUBLISHING_OVERRIDE: &str = "services: {postgres: {ports: ['5432:5432']}}\n";

/// The packages of the Dockerfile.
const PACKAGES: [&str; 7] =
    ["curl", "etcd-client", "etcd-server", "haproxy", "patroni", "postgresql", "python3-etcd"];

macro_rules! files {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../deploy/examples/postgres-cluster/", $name)))),*]
    };
}

/// They are part of the playground, which also runs without the repository.
const FILES: [(&str, &str); 10] = files!(
    "compose.yaml",
    "schema.sql",
    "image/Dockerfile",
    "image/check-db",
    "image/haproxy.cfg",
    "image/migrate",
    "image/patroni.yml",
    "image/start-copy",
    "image/start-db",
    "image/start-etcd"
);

/// Copies the example into a new directory. It still needs the file `password`.
pub fn copy_to(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir.join("image"))?;
    FILES.iter().try_for_each(|(name, content)| Ok(fs::write(dir.join(name), content)?))
}

/// The archive of [`BASE_IMAGE`]. Tests cannot download in a build, so it already has the packages
/// of this host's Debian, and its `apt-get` only fails if the Dockerfile asks for others.
pub fn base_archive() -> Result<PathBuf> {
    let dir = create_once("postgres-cluster", |debian, dir| {
        let apt_get = format!(
            "#!/bin/sh\ncase $* in update | *' --no-install-recommends {}') ;; *) exit 100 ;; esac\n",
            PACKAGES.join(" ")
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
        let layers = [
            &applications::base(&debian.base()?)?,
            &layer_of(debian, &PACKAGES)?,
            &files.finish()?,
        ];
        write_image(BASE_IMAGE, &json!({ "Cmd": ["sh"] }), &layers, &dir.join("debian.tar"))
    })?;
    Ok(dir.join("debian.tar"))
}

/// The hostname of the node on which PostgreSQL accepts writes, according to this manager.
pub fn leader_node(manager: &Node) -> Result<String> {
    let ask = "curl --fail --silent --max-time 3 http://localhost:8008/primary";
    let is_leader = |member: &&str| manager.ctl(&words(&format!("exec {member} {ask}"))).is_ok();
    let leader = MEMBERS.into_iter().find(is_leader).context("no member is the leader")?;
    let task = manager.tasks(leader)?.into_iter().find(crate::Task::is_running);
    Ok(task.context("the leader has stopped")?.node)
}
