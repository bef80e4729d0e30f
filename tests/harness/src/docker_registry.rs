//! Debian's `docker-registry` on its own node, with TLS and a password.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use crate::debian::Debian;
use crate::registry::Authority;
use crate::{Lab, Node, run, wait_for};

/// The registry in image names. Nodes know the name from `/etc/hosts`.
pub const HOST: &str = "registry.test:5000";

const DNS_NAME: &str = "registry.test";
const PORT: u16 = 5000;

/// The user `alice` with the password `secret`, as `htpasswd -B` writes it.
const HTPASSWD: &str = "alice:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

pub struct DockerRegistry {
    node_index: usize,
    password_file: PathBuf,
}

impl DockerRegistry {
    /// Downloads the package. It is not installed, because it would start a registry on this host.
    pub fn download(debian: &Debian) -> Result<PathBuf> {
        let packages = debian.packages(&["docker-registry"])?;
        let is_registry = |path: &PathBuf| path.to_string_lossy().contains("docker-registry_");
        let package = packages.into_iter().find(is_registry);
        package.context("apt-get downloads the requested package")
    }

    /// Adds a node to the lab, starts the registry on it, and configures the other nodes.
    pub fn start(lab: &mut Lab, package: &Path) -> Result<Self> {
        let node_index = lab.add_node()?;
        let dir = lab.node(node_index).dir().to_owned();
        run(Command::new("dpkg-deb").arg("-x").args([package, &dir]))?;
        let authority = Authority::new();
        let identity = authority.issue(&[DNS_NAME]);
        let files = [
            ("certificate.pem", identity.certificate.as_str()),
            ("key.pem", &identity.key),
            ("htpasswd", HTPASSWD),
            ("password", "secret"),
        ];
        for (name, content) in files {
            fs::write(dir.join(name), content)?;
        }
        let config = json!({
            "version": "0.1",
            "storage": { "filesystem": { "rootdirectory": dir.join("images") } },
            "auth": { "htpasswd": { "realm": "test", "path": dir.join("htpasswd") } },
            "http": {
                "addr": format!(":{PORT}"),
                "tls": { "certificate": dir.join("certificate.pem"), "key": dir.join("key.pem") },
            },
        });
        let path = dir.join("config.yml");
        // The registry expects YAML, of which JSON is a subset.
        fs::write(&path, config.to_string())?;
        let args = ["serve".to_owned(), path.to_string_lossy().into_owned()];
        lab.node(node_index).launch(&dir.join("usr/bin/docker-registry"), &args)?;
        let address = SocketAddr::new(lab.node(node_index).address(), PORT);
        wait_for("the registry", || {
            let connected = lab.outside(|| Ok(TcpStream::connect(address)?));
            Ok(connected.map(drop).map_err(|_| lab.node(node_index).log_tail(5)))
        })?;
        for client in &lab.nodes()[..node_index] {
            configure(client, address, &authority.pem())?;
        }
        Ok(Self { node_index, password_file: dir.join("password") })
    }

    /// Runs a command such as `docker login`, after adding the registry, its user and the password.
    pub fn login(&self, command: &mut Command) -> Result<()> {
        let args = ["--username", "alice", "--password-stdin", HOST];
        run(command.args(args).stdin(File::open(&self.password_file)?)).map(drop)
    }

    /// Powers off the node of the registry.
    pub fn stop(self, lab: &mut Lab) {
        lab.node_mut(self.node_index).power_off();
    }
}

/// Configures the address and the CA of the registry on a node.
fn configure(node: &Node, registry: SocketAddr, ca: &str) -> Result<()> {
    let etc = node.own_etc()?;
    let hosts = format!("127.0.0.1 localhost\n{} {DNS_NAME}\n", registry.ip());
    fs::write(etc.join("hosts"), hosts)?;
    let dir = etc.join("docker/certs.d").join(HOST);
    fs::create_dir_all(&dir)?;
    Ok(fs::write(dir.join("ca.crt"), ca)?)
}
