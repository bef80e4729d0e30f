//! The example `deploy/examples/postgres-cluster`: its files, its base image, and a client.

mod connection;
mod writer;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

pub use self::connection::Connection;
pub use self::writer::{Write, Writer};
use crate::playground::debian_archive;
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
const FILES: [(&str, &str); 11] = files!(
    "compose.yaml",
    "schema.sql",
    "image/Dockerfile",
    "image/check-db",
    "image/haproxy.cfg",
    "image/migrate",
    "image/patroni",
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

/// The archive of [`BASE_IMAGE`], with the packages of the Dockerfile.
pub fn base_archive() -> Result<PathBuf> {
    debian_archive(BASE_IMAGE, &PACKAGES)
}

/// The hostname of the node on which PostgreSQL accepts writes, according to this manager.
pub fn leader_node(manager: &Node) -> Result<String> {
    let ask = "curl --fail --silent --max-time 3 http://localhost:8008/primary";
    let is_leader = |member: &&str| manager.ctl(&words(&format!("exec {member} {ask}"))).is_ok();
    let leader = MEMBERS.into_iter().find(is_leader).context("no member is the leader")?;
    let task = manager.tasks(leader)?.into_iter().find(crate::Task::is_running);
    Ok(task.context("the leader has stopped")?.node)
}
