//! Debian's `docker-registry` on its own node, with TLS and a password.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::debian::Debian;
use crate::node::LOG_LINES_IN_ERRORS;
use crate::registry::Authority;
use crate::{Lab, Node, eventually, run};

/// The registry in image names, which is `DNS_NAME:PORT`. Nodes know the name from `/etc/hosts`.
pub const HOST: &str = "registry.test:5000";

const DNS_NAME: &str = "registry.test";
const PORT: u16 = 5000;

const USER: &str = "alice";
const PASSWORD: &str = "secret";
/// The user `alice` and the password `secret`, as `htpasswd -B` writes them.
pub const HTPASSWD: &str = "alice:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

/// The name of a registry, and its only user.
#[derive(Clone, Copy)]
pub struct Account {
    dns_name: &'static str,
    user: &'static str,
    password: &'static str,
    htpasswd: &'static str,
}

impl Account {
    pub const ALICE: Self =
        Self { dns_name: DNS_NAME, user: USER, password: PASSWORD, htpasswd: HTPASSWD };
    pub const BOB: Self = Self {
        dns_name: "other-registry.test",
        user: "bob",
        password: "other-secret",
        htpasswd: "bob:$2b$04$abcdefghijklmnopqrstuuZmUGu3q/UDnsna30Ge.rhp8Dd9ibIc.\n",
    };
}

/// A running registry. It ends with [`Self::stop`] or with the lab.
pub struct DockerRegistry {
    node_index: usize,
    dir: PathBuf,
    account: Account,
}

impl DockerRegistry {
    /// Downloads the package. It is not installed, because it would start a registry on this host.
    pub fn download(debian: &Debian) -> Result<PathBuf> {
        let with_dependencies = debian.packages(&["docker-registry"])?;
        let is_registry = |path: &PathBuf| path.to_string_lossy().contains("docker-registry_");
        let package = with_dependencies.into_iter().find(is_registry);
        package.context("apt-get downloads the requested package")
    }

    /// Adds a node to the lab, starts the registry on it, and makes the earlier nodes trust it.
    pub fn start(lab: &mut Lab, package: &Path) -> Result<Self> {
        Self::start_with(lab, package, Account::ALICE)
    }

    pub fn start_with(lab: &mut Lab, package: &Path, account: Account) -> Result<Self> {
        let node_index = lab.add_node()?;
        let node = lab.node(node_index);
        let dir = node.dir().to_owned();
        run(Command::new("dpkg-deb").arg("-x").args([package, &dir]))?;
        let authority = Authority::new();
        let identity = authority.issue(&[account.dns_name]);
        let files = [
            ("certificate.pem", identity.certificate.as_str()),
            ("key.pem", &identity.key),
            ("htpasswd", account.htpasswd),
            ("password", account.password),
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
        let config_path = dir.join("config.yml");
        // The registry expects YAML, of which JSON is a subset.
        fs::write(&config_path, config.to_string())?;
        let args = ["serve".to_owned(), config_path.to_string_lossy().into_owned()];
        node.launch(&dir.join("usr/bin/docker-registry"), &args)?;
        let address = SocketAddr::new(node.address(), PORT);
        eventually("the registry", || {
            let is_listening = lab.outside(|| Ok(TcpStream::connect(address)?)).is_ok();
            ensure!(is_listening, "{}", node.log_tail(LOG_LINES_IN_ERRORS));
            Ok(true)
        })?;
        for client in &lab.nodes()[..node_index] {
            trust_registry(client, account.dns_name, address, &authority.pem())?;
        }
        Ok(Self { node_index, dir, account })
    }

    /// The registry in image names.
    pub fn host(&self) -> String {
        format!("{}:{PORT}", self.account.dns_name)
    }

    /// Accepts only the user of `account` from now on, so that all earlier logins have expired.
    pub fn replace_user(&mut self, account: Account) -> Result<()> {
        self.account = Account { dns_name: self.account.dns_name, ..account };
        fs::write(self.dir.join("password"), account.password)?;
        Ok(fs::write(self.dir.join("htpasswd"), account.htpasswd)?)
    }

    /// The lines of its log about requests with a user or a password that is not its own.
    pub fn refused_logins(&self, lab: &Lab) -> Vec<String> {
        let log = lab.node(self.node_index).log_tail(usize::MAX);
        let refusals = log.lines().filter(|line| line.contains("error authenticating user"));
        refusals.map(str::to_owned).collect()
    }

    /// Runs a command such as `docker login`, after adding the registry, its user and the password.
    pub fn login(&self, command: &mut Command) -> Result<()> {
        let args = ["--username", self.account.user, "--password-stdin", &self.host()];
        run(command.args(args).stdin(File::open(self.dir.join("password"))?)).map(drop)
    }

    /// Powers off the node of the registry.
    pub fn stop(self, lab: &mut Lab) {
        lab.node_mut(self.node_index).power_off();
    }
}

/// Writes the address and the CA of the registry to a private copy of the node's `/etc`.
fn trust_registry(node: &Node, name: &str, registry: SocketAddr, ca: &str) -> Result<()> {
    let etc = node.own_etc()?;
    let present = fs::read_to_string(etc.join("hosts")).unwrap_or_default();
    let others: Vec<&str> = present.lines().filter(|line| line.ends_with(DNS_NAME)).collect();
    let hosts = format!("127.0.0.1 localhost\n{} {name}\n{}\n", registry.ip(), others.join("\n"));
    fs::write(etc.join("hosts"), hosts)?;
    let dir = etc.join("docker/certs.d").join(format!("{name}:{PORT}"));
    fs::create_dir_all(&dir)?;
    Ok(fs::write(dir.join("ca.crt"), ca)?)
}
