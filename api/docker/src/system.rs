//! Calls about the daemon and its machine.

use std::path::Path;

use docker_wire::release::engine_version;
use http::{HeaderValue, StatusCode, header};
use rustix::system::{sysinfo, uname};
use selection::container::State;
use serde_json::{Value, json};
use types::{NodeRole, Timestamp};
use worker_api::cdi;
use worker_api::containers::ListOptions;

use crate::daemon::LocalState;
use crate::request::Request;
use crate::response::{Answer, ok, with_body};
use crate::version::Version;
use crate::wire;
use crate::wire::system::{Info, Plugins, RemoteManager, SwarmInfo};

/// The version of swarmd, from which `engine_version` makes the one that Docker's clients see.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The address of Docker Hub for logins.
const INDEX_SERVER: &str = "https://index.docker.io/v1/";

/// `GET /_ping`, which clients send first: its headers state the version.
pub(crate) async fn ping(request: Request) -> Answer {
    let node = request.api.daemon.node();
    let swarm_header = match (node.state, node.is_manager) {
        (LocalState::Active, true) => "active/manager",
        (LocalState::Active, false) => "active/worker",
        (state, _) => state.as_str(),
    };
    let mut response = with_body(StatusCode::OK, "OK");
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE.as_str(), "text/plain; charset=utf-8"),
        (header::CACHE_CONTROL.as_str(), "no-cache, no-store, must-revalidate"),
        (header::PRAGMA.as_str(), "no-cache"),
        // Version 2 makes clients use BuildKit.
        ("builder-version", "2"),
        ("swarm", swarm_header),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    Ok(response)
}

/// `GET /version`
pub(crate) async fn version(_: Request) -> Answer {
    let kernel = uname().release().to_string_lossy().into_owned();
    let arch = types::Platform::current().architecture;
    ok(&json!({
        "Platform": {"Name": "Swarm"},
        "Components": [{
            "Name": "Engine",
            "Version": engine_version(RELEASE),
            "Details": {
                "ApiVersion": Version::OFFERED_TEXT,
                "MinAPIVersion": Version::MIN.to_string(),
                "Arch": arch,
                "Os": "linux",
                "KernelVersion": kernel,
                "Experimental": "false",
            },
        }, {
            "Name": "swarmd",
            "Version": RELEASE,
        }],
        "Version": engine_version(RELEASE),
        "ApiVersion": Version::OFFERED_TEXT,
        "MinAPIVersion": Version::MIN.to_string(),
        "GitCommit": "",
        "GoVersion": "",
        "Os": "linux",
        "Arch": arch,
        "KernelVersion": kernel,
    }))
}

/// The names of the runtime: `runc`, which clients expect, and `nvidia` if a device is such a GPU.
fn runtimes<'a>(mut devices: impl Iterator<Item = &'a String>) -> serde_json::Value {
    let runtime = json!({"path": "swarm-shim"});
    if devices.any(|name| name.starts_with(syntax::device::GPU_KIND)) {
        json!({"nvidia": runtime, "runc": runtime})
    } else {
        json!({"runc": runtime})
    }
}

fn driver_status(request: &Request) -> Vec<[String; 2]> {
    let file_system = request.api.machine.file_system();
    Vec::from_iter(file_system.map(|name| ["Backing Filesystem".to_owned(), name]))
}

/// `GET /info`, which answers in every state of the swarm.
pub(crate) async fn info(request: Request) -> Answer {
    let memory = sysinfo();
    let system_names = uname();
    let text = |c_text: &std::ffi::CStr| c_text.to_string_lossy().into_owned();
    let swarm = swarm_info(&request).await;
    let is_cgroup_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let device = |name: &String| json!({"Source": "cdi", "ID": name});
    let devices = cdi::names();
    let info = Info {
        id: engine_id(&text(system_names.nodename()), &request.api.state_dir),
        driver: "overlayfs",
        driver_status: driver_status(&request),
        plugins: Plugins {
            volume: vec!["local"],
            network: vec!["bridge", "host", "ipvlan", "macvlan", "null", "overlay"],
            authorization: None,
            log: vec!["journald", "json-file", "local", "none", "syslog"],
        },
        memory_limit: true,
        swap_limit: true,
        cpu_cfs_period: true,
        cpu_cfs_quota: true,
        cpu_shares: true,
        cpu_set: true,
        pids_limit: true,
        ipv4_forwarding: true,
        system_time: Timestamp::now().to_string(),
        logging_driver: "json-file",
        cgroup_driver: "cgroupfs",
        cgroup_version: if is_cgroup_v2 { "2" } else { "1" },
        kernel_version: text(system_names.release()),
        operating_system: os_release("PRETTY_NAME").unwrap_or_else(|| "Linux".to_owned()),
        os_version: os_release("VERSION_ID").unwrap_or_default(),
        os_type: "linux",
        architecture: text(system_names.machine()),
        index_server_address: INDEX_SERVER,
        registry_config: registry_config(request.api.machine.images.registry().options()),
        cpus: std::thread::available_parallelism().map_or(1, usize::from),
        mem_total: memory.totalram * u64::from(memory.mem_unit),
        docker_root_dir: request.api.state_dir.display().to_string(),
        name: text(system_names.nodename()),
        server_version: engine_version(RELEASE),
        runtimes: runtimes(devices.iter()),
        default_runtime: "runc",
        swarm,
        live_restore_enabled: true,
        init_binary: "swarm-shim",
        security_options: vec!["name=seccomp,profile=builtin"],
        cdi_spec_dirs: cdi::DIRECTORIES.into(),
        discovered_devices: devices.iter().map(device).collect(),
        ..counts(&request).await
    };
    ok(&info)
}

/// The mirrors and insecure registries in the daemon's options. Loopback is always insecure.
fn registry_config(options: &registry::Options) -> Value {
    // An address with a password has no effect, and the read-only role must not see it.
    let is_shown = |address: &&String| !address.contains('@');
    let mirrors: Vec<&String> = options.registry_mirrors.iter().filter(is_shown).collect();
    let hub = json!({"Name": "docker.io", "Mirrors": mirrors, "Secure": true, "Official": true});
    let mut indexes = json!({"docker.io": hub});
    let mut subnets = vec!["::1/128", "127.0.0.0/8"];
    for name in options.insecure_registries.iter().filter(is_shown) {
        if name.parse::<ipnet::IpNet>().is_ok() {
            subnets.push(name);
        } else {
            indexes[name] =
                json!({"Name": name, "Mirrors": [], "Secure": false, "Official": false});
        }
    }
    json!({"IndexConfigs": indexes, "InsecureRegistryCIDRs": subnets, "Mirrors": mirrors})
}

/// An `Info` with only the numbers of containers and images. A list that fails counts as empty.
async fn counts(request: &Request) -> Info {
    let options = ListOptions { all: true, with_size: false, with_details: false };
    let machine = &request.api.machine;
    let containers = machine.containers.list(options).await.unwrap_or_default();
    let images = machine.images.list().await;
    let count = |states: &[State]| {
        containers.iter().filter(|container| states.contains(&container.state)).count()
    };
    let running = count(&[State::Running, State::Restarting]);
    let paused = count(&[State::Paused]);
    Info {
        containers: containers.len(),
        containers_running: running,
        containers_paused: paused,
        containers_stopped: containers.len() - running - paused,
        images: images.map_or(0, |list| list.images.len()),
        ..Info::default()
    }
}

/// An ID in the form of a UUID that does not depend on swarm membership. It includes the hostname
/// and the state directory, because a machine ID can be missing or shared by clones, and a machine
/// can have several daemons.
fn engine_id(hostname: &str, state_dir: &Path) -> String {
    let machine_id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let seed = format!("{machine_id} {hostname} {}", state_dir.display());
    let hex = oci::Digest::of(seed.as_bytes()).hex();
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-")
}

fn os_release(key: &str) -> Option<String> {
    let release = std::fs::read_to_string("/etc/os-release").ok()?;
    let mut lines = release.lines();
    let value = lines.find_map(|line| line.strip_prefix(key)?.strip_prefix('='))?;
    Some(value.trim_matches('"').to_owned())
}

/// The swarm as far as it is known: every node knows its own state and the managers' addresses. A
/// manager adds node IDs and the cluster, if a quorum confirms its state and it can be read.
async fn swarm_info(request: &Request) -> SwarmInfo {
    let daemon = &request.api.daemon;
    let node = daemon.node();
    let mut info = SwarmInfo {
        node_id: node.id.map_or_else(String::new, |id| id.to_string()),
        node_addr: host(&node.addr).to_owned(),
        local_node_state: node.state.as_str(),
        error: node.error,
        ..SwarmInfo::default()
    };
    let manager = |addr: &String| RemoteManager { node_id: String::new(), addr: addr.clone() };
    info.remote_managers = node.managers.iter().map(manager).collect();
    let Some(api) = request.unconfirmed_cluster() else {
        if node.is_manager && node.state == LocalState::Active && !node.is_changing_role {
            // The manager of this node is stopping. Clients would mistake an active node without
            // the control API for a worker.
            info.local_node_state = LocalState::Pending.as_str();
        }
        return info;
    };
    info.control_available = true;
    if let Err(no_quorum) = api.catch_up().await {
        info.error = crate::Error::from(no_quorum).message;
        return info;
    }
    if let (Ok(cluster), Ok(list)) = (api.cluster(), api.list_nodes(&[])) {
        let managers = list.nodes.iter().filter(|view| view.node.spec.role == NodeRole::Manager);
        let remote_managers = managers.filter_map(|view| {
            Some(RemoteManager {
                node_id: view.node.id.to_string(),
                addr: view.node.manager_status.as_ref()?.addr.clone(),
            })
        });
        info.remote_managers = remote_managers.collect();
        info.nodes = Some(list.nodes.len());
        info.managers = Some(info.remote_managers.len());
        info.cluster = Some(wire::cluster::swarm(&cluster));
        if info.managers == Some(2) {
            info.warnings.push(
                "WARNING: Running Swarm in a two-manager configuration. This configuration provides\n \
                 no fault tolerance, and poses a high risk to lose control over the cluster."
                    .to_owned(),
            );
        }
    }
    info
}

/// The host of `ip:port`, without the brackets of an IPv6 address.
fn host(addr: &str) -> &str {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    host.trim_matches(['[', ']'])
}
