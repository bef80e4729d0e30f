//! A node with dockerd or swarmd, which the scenarios of a file use one after the other.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::clients::Client;
use harness::docker::Docker;
use harness::docker::http;
use harness::dockerd;
use harness::http::Response;
use harness::registry::{LabRegistry, Settings};
use harness::{HostOptions, Lab, LabOptions, Node, Programs, busybox, wait_for};
use serde_json::Value;

use crate::facts::plain;

/// The version of the API for calls that name none.
const API_VERSION_PREFIX: &str = "/v1.51";

/// The images that exist at the start of each scenario, with their Dockerfile instructions. `bb` is
/// plain busybox, and `rich` has defaults for a container to inherit. SIGKILL stops them at once.
const IMAGES: [(&str, &[&str]); 2] = [
    ("bb", &[r#"CMD ["sleep", "1000"]"#, "STOPSIGNAL SIGKILL"]),
    (
        "rich",
        &[
            r#"ENTRYPOINT ["env"]"#,
            r#"CMD ["sleep", "1000"]"#,
            "STOPSIGNAL SIGKILL",
            "ENV PATH=/bin A=image B=image",
            "EXPOSE 80 53/udp",
            "LABEL a=image b=image",
            "USER web",
            "VOLUME /data",
            "WORKDIR /etc",
        ],
    ),
];

/// Paths and contents of the images' files, besides busybox. A final slash makes a directory.
const FILES: &[(&str, &str)] = &[("data/", ""), ("data/seed", "seed\n"), ("tmp/", "")];

/// Networks that cannot be removed, or that a swarm needs.
const PREDEFINED_NETWORKS: [&str; 5] = ["bridge", "host", "none", "ingress", "docker_gwbridge"];

/// The IDs of swarm networks are shorter than this length of local IDs.
const LOCAL_ID_LENGTH: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Daemon {
    Dockerd,
    Swarmd,
}

pub(crate) struct Object {
    /// The first part of its URL, such as `containers`.
    pub(crate) kind: &'static str,
    pub(crate) id: String,
    pub(crate) names: Vec<String>,
}

pub(crate) struct Engine {
    registry: LabRegistry,
    lab: Lab,
    /// Docker's clients. Dropping them while the lab exists would report the unknown API calls that
    /// scenarios make on purpose, so this field is declared, and thus dropped, after `lab`.
    docker: Docker,
}

pub(crate) const CLIENTS: [Client; 2] = [Client::Cli29, Client::Compose];

impl Engine {
    pub(crate) fn start(daemon: Daemon) -> Result<Self> {
        let mut lab = Lab::new(LabOptions {
            host: HostOptions { systemd_cgroups: true, ..HostOptions::default() },
            ..LabOptions::new(Programs::find()?)
        })?;
        let registry = LabRegistry::start(&lab, Settings::default())?;
        let index = lab.add_node()?;
        let node = lab.node(index);
        match daemon {
            Daemon::Dockerd => {
                let insecure = format!("--insecure-registry={}", registry.host());
                // A private cgroup namespace is the default only with cgroup v2. With this option,
                // recordings are the same on hosts with v1.
                dockerd::start(node, &[&insecure, "--default-cgroupns-mode=private"])?;
            }
            Daemon::Swarmd => {
                node.start_daemon()?;
                wait_for("Docker's socket", || http::request(node, "GET /_ping", "").map(Ok))?;
            }
        }
        let [cli, compose] = CLIENTS;
        let docker = Docker::with(node, cli, &[compose]);
        Ok(Self { docker: docker.context("failed to download Docker's clients")?, registry, lab })
    }

    pub(crate) fn node(&self) -> &Node {
        self.lab.node(0)
    }

    /// The address of an empty registry.
    pub(crate) fn registry(&self) -> String {
        self.registry.host()
    }

    /// The working directory of scenarios. Compose names its projects after it.
    pub(crate) fn dir(&self) -> PathBuf {
        self.node().dir().join("app")
    }

    /// A command of the shell, with `docker` and `$SWARMCTL` for this engine.
    pub(crate) fn shell(&self, script: &str) -> Command {
        let mut command = self.docker.program("sh");
        // The clients must use the same version with both engines, although swarmd offers a later one.
        command.env("DOCKER_API_VERSION", API_VERSION_PREFIX.trim_start_matches("/v"));
        let host = format!("unix://{}", self.node().socket().display());
        command.args(["-ec", &format!("umask 022\n{script}")]);
        command.env("SWARMCTL", &self.lab.programs().swarmctl);
        command.env("SWARM_HOST", host).current_dir(self.dir());
        command
    }

    pub(crate) fn request(&self, method: &str, path: &str, body: &[u8]) -> Result<Response> {
        let version = if path.starts_with("/v1.") { "" } else { API_VERSION_PREFIX };
        let call = format!("{method} {version}{}", http::escape(path));
        http::request(self.node(), &call, body)
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        let response = self.request("GET", path, &[])?;
        ensure!(response.status == 200, "GET {path}: {}", response.text());
        response.json()
    }

    pub(crate) fn versions(&self) -> Result<String> {
        let engine = self.get("/version")?;
        let [version, api, kernel] =
            ["Version", "ApiVersion", "KernelVersion"].map(|field| plain(&engine[field]));
        let cgroups = plain(&self.get("/info")?["CgroupVersion"]);
        let cli = self.docker.run(&["version", "-f", "{{.Client.Version}}"])?;
        Ok(format!(
            "dockerd {version} (API {api}), docker {}, Compose {}, Linux {kernel}, cgroup v{cgroups}",
            cli.trim(),
            self.compose_version()?.trim()
        ))
    }

    /// The build of conda-forge does not know its version, but its directory is named after it.
    fn compose_version(&self) -> Result<String> {
        let [_cli, compose] = CLIENTS;
        let path = compose.install().unwrap_or_default();
        let mut dirs = path.iter().filter_map(|name| name.to_str());
        match dirs.find_map(|name| name.strip_prefix("docker-compose-")) {
            Some(version) => Ok(version.to_owned()),
            None => self.docker.run(&["compose", "version", "--short"]),
        }
    }

    /// All objects, in an order in which they can be removed: each before the objects that it uses.
    pub(crate) fn objects(&self) -> Result<Vec<Object>> {
        let mut objects = vec![];
        let mut has_swarm = true;
        for (kind, list_suffix, id_field, names_pointer) in [
            ("services", "", "ID", "/Spec/Name"),
            ("tasks", "", "ID", "/Name"),
            ("containers", "/json?all=1", "Id", "/Names"),
            ("secrets", "", "ID", "/Spec/Name"),
            ("configs", "", "ID", "/Spec/Name"),
            ("nodes", "", "ID", "/Description/Hostname"),
            ("networks", "", "Id", "/Name"),
            ("volumes", "", "Name", "/Name"),
            ("images", "/json", "Id", "/RepoTags"),
        ] {
            // Only swarm objects spell `ID` in capitals. Without a swarm, their lists give 503.
            let is_swarm_object = id_field == "ID";
            if is_swarm_object && !has_swarm {
                continue;
            }
            let response = self.request("GET", &format!("/{kind}{list_suffix}"), &[])?;
            has_swarm &= response.status != 503;
            let document = response.json()?;
            let items = document.get("Volumes").unwrap_or(&document).as_array();
            for item in items.into_iter().flatten() {
                let mut names = match item.pointer(names_pointer) {
                    Some(Value::Array(names)) => names.iter().map(plain).collect(),
                    Some(Value::String(name)) => vec![name.clone()],
                    _ => vec![],
                };
                // Links add longer names to a container, so its own name is sorted to the front.
                names.sort_by_key(|name| (name.len(), name.clone()));
                let id = plain(&item[id_field]);
                objects.push(Object { kind, id, names });
            }
        }
        Ok(objects)
    }

    /// Removes all that a scenario has left, and restores the images. A swarm remains.
    pub(crate) fn reset(&self) -> Result<()> {
        let remaining_tags = wait_for("the removal of all objects", || {
            let mut tags = vec![];
            let mut obstacles = vec![];
            for object in self.objects()? {
                obstacles.extend(self.remove(&object)?);
                if object.kind == "images" {
                    tags.extend(object.names);
                }
            }
            Ok(if obstacles.is_empty() { Ok(tags) } else { Err(obstacles.join("; ")) })
        })?;
        for (name, instructions) in IMAGES {
            if !remaining_tags.contains(&format!("{name}:latest")) {
                dockerd::import(self.node(), name, &busybox::archive(FILES)?, instructions)?;
            }
        }
        if self.dir().exists() {
            std::fs::remove_dir_all(self.dir())?;
        }
        Ok(std::fs::create_dir(self.dir())?)
    }

    /// Removes an object unless all scenarios share it. Returns why it may still exist, if so.
    fn remove(&self, object: &Object) -> Result<Vec<String>> {
        if object.kind == "tasks" {
            return Ok(vec![format!("task {} has not ended with its service", object.id)]);
        }
        let is_shared = |name: &&String| match object.kind {
            "networks" => PREDEFINED_NETWORKS.contains(&name.as_str()),
            "images" => IMAGES.iter().any(|(image, _)| **name == format!("{image}:latest")),
            "nodes" => true,
            _ => false,
        };
        let mut keys: Vec<_> = object.names.iter().filter(|name| !is_shared(name)).collect();
        // An image is removed tag by tag, so that a shared tag stays. Others are removed by ID.
        let is_removable_by_id = object.kind != "images" && !keys.is_empty();
        if object.names.is_empty() || is_removable_by_id {
            keys = vec![&object.id];
        }
        let mut obstacles = vec![];
        for key in keys {
            let path = format!("/{}/{key}?force=1", object.kind);
            let response = self.request("DELETE", &path, &[])?;
            // A swarm network leaves the node with a delay, so even its removal is an obstacle.
            let is_delayed = object.kind == "networks" && object.id.len() < LOCAL_ID_LENGTH;
            let has_failed = response.status >= 400 && response.status != 404;
            if is_delayed || has_failed {
                obstacles.push(format!("{path}: {}", response.text()));
            }
        }
        Ok(obstacles)
    }
}
