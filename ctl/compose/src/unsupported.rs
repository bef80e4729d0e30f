//! Keys of the Compose Specification that have no effect here, and what to use instead.

use crate::fields::{Fields, Item};

/// An unsupported key, the values that are accepted because they mean the default, and the advice
/// that the user gets for any other value.
type Key = (&'static str, &'static [&'static str], &'static str);

const UNSUPPORTED_EVERYWHERE: &[Key] = &[
    ("cgroupns_mode", &["private"], "use \"cgroup\""),
    ("cpu_count", &[], "use \"cpus\""),
    ("cpu_percent", &[], "use \"cpus\""),
    ("cpu_rt_period", &["0"], "use \"cpu_shares\" for a larger share of the CPU"),
    ("cpu_rt_runtime", &["0"], "use \"cpu_shares\" for a larger share of the CPU"),
    ("credential_spec", &[], "only Windows has it: remove it"),
    ("isolation", &[], "only Windows has it: remove it"),
    ("models", &[], "run the model as a service, and set its address in \"environment\""),
    ("provider", &[], "run it as a service, or set its variables in \"environment\""),
    ("oom_kill_disable", &[], "use \"mem_limit\" and \"oom_score_adj\""),
    ("pre_start", &[], "use a service with \"depends_on\" and service_completed_successfully"),
    ("post_start", &[], "run the program in the entrypoint of the image"),
    ("pre_stop", &[], "handle the stop signal in the program, and set \"stop_grace_period\""),
    ("runtime", &["runc", "io.containerd.runc.v2"], "containers have a single runtime: remove it"),
    ("use_api_socket", &[], "mount the socket of the daemon if the container may control the node"),
    ("pull_refresh_after", &[], "use \"pull_policy: always\""),
];

const UNSUPPORTED_IN_STACKS: &[Key] = &[
    ("annotations", &[], "use \"labels\""),
    ("cgroup_parent", &[], "set limits in \"deploy.resources\""),
    ("external_links", &[], "connect both applications to the same external network"),
    ("storage_opt", &[], "use a volume with a size limit"),
    ("userns_mode", &["host"], "user namespaces are a setting of the node: remove it"),
    ("volume_driver", &["local"], "set \"driver\" in the top-level \"volumes\""),
    ("privileged", &[], "use \"cap_add\" and \"devices\""),
    ("pid", &["private"], "tasks have their own processes: remove it"),
    ("ipc", &["private", "shareable"], "tasks have their own shared memory: use \"shm_size\""),
    ("cgroup", &["private"], "tasks have their own cgroup namespace: remove it"),
    ("uts", &[], "use \"hostname\""),
    (
        "links",
        &[],
        "services on the same network reach each other by name: use \"aliases\" for another one",
    ),
    ("volumes_from", &[], "mount the same volume in both services"),
    ("mac_address", &[], "tasks get their addresses from the network: remove it"),
];

/// The unsupported keys that `docker stack deploy` ignores. In a stack, they only cause warnings.
const IGNORED_BY_STACK_DEPLOY: [&str; 11] = [
    "cgroup_parent",
    "cgroupns_mode",
    "credential_spec",
    "external_links",
    "ipc",
    "isolation",
    "links",
    "mac_address",
    "pid",
    "privileged",
    "userns_mode",
];

/// The keys that Docker's engine discards on Linux with cgroup version 2, also for
/// `docker compose`.
const DISCARDED_BY_ENGINE: [&str; 3] = ["cpu_count", "cpu_percent", "oom_kill_disable"];

/// Keys that `docker stack deploy` ignores too, but that stacks apply here.
const APPLIED_HERE: [&str; 4] = ["devices", "domainname", "security_opt", "shm_size"];

/// The warning for a key that only has an effect here.
pub(crate) const IS_APPLIED: &str = "it is applied, although \"docker stack deploy\" ignores it";

/// Warns of the keys with which a stack runs differently than in Docker.
fn warn_of_applied(fields: &mut Fields) {
    let mut items: Vec<Item> =
        APPLIED_HERE.iter().filter_map(|key| fields.requested(key)).collect();
    let mode = fields.get("network_mode");
    items.extend(mode.filter(|item| matches!(item.node.text(), Some("host" | "bridge" | "none"))));
    let deploy = fields.item.node.get("deploy");
    if deploy.is_none_or(|deploy| deploy.get("restart_policy").is_none()) {
        // Services always restart by default, so these two values change nothing.
        let is_default =
            |item: &Item| matches!(item.node.text(), Some("always" | "unless-stopped"));
        items.extend(fields.get("restart").filter(|item| !is_default(item)));
    }
    for item in items {
        item.warning(IS_APPLIED);
    }
}

/// Reports the keys of a service without effect: `ignored` warns, and `unsupported` is an error.
pub(crate) fn report(fields: &mut Fields, is_stack: bool) {
    let stack_keys: &[Key] = if is_stack { UNSUPPORTED_IN_STACKS } else { &[] };
    // Commands such as `ps` and `down` only warn, so that they work on any Docker Compose project.
    let creates_nothing = fields.item.context.input.skips_contents;
    for (key, usual, instead) in UNSUPPORTED_EVERYWHERE.iter().chain(stack_keys) {
        let docker_ignores =
            DISCARDED_BY_ENGINE.contains(key) || is_stack && IGNORED_BY_STACK_DEPLOY.contains(key);
        if creates_nothing || docker_ignores {
            fields.ignored(key, usual, instead);
        } else {
            fields.unsupported(key, usual, instead);
        }
    }
    if fields.get("develop").is_some() {
        let message = "\"develop\" has no effect: changed files need a new image";
        fields.item.warning(message);
    }
    if is_stack {
        let instead = "tasks use host, bridge or none, or their own network namespace: to reach \
                       another service, connect both services to a network";
        fields.ignored("network_mode", &["host", "bridge", "none"], instead);
        warn_of_applied(fields);
        let policy = fields.get("pull_policy");
        if let Some(item) = policy.filter(|item| item.node.text() == Some("never")) {
            item.unsupported("nodes download the images that they lack: remove it");
        }
    }
    let networks = fields.get("networks").filter(|item| item.node.map().is_some());
    for (_, network) in networks.iter().flat_map(|item| item.entries()) {
        // This reports a network that is not a map, also if it is not in a stack.
        let Some(mut fields) = network.fields() else { continue };
        if !is_stack {
            continue;
        }
        for key in ["ipv4_address", "ipv6_address", "mac_address"] {
            let instead = "tasks get their addresses from the network: use the name of the service";
            fields.ignored(key, &[], instead);
        }
        for key in ["priority", "gw_priority"] {
            let instead = "the default route of a task leads to its node: remove it";
            fields.unsupported(key, &["0"], instead);
        }
    }
}
