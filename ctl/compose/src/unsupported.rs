//! Reports keys that have no effect here, with advice, and keys that only have one here.

use crate::fields::{Fields, Item};

/// An unsupported key as (name, default values, advice). The default values are accepted, because
/// they mean the same as no value. For any other value, the user gets the advice.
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
    ("use_api_socket", &[], "mount the socket of the daemon if the container may control the node"),
    ("pull_refresh_after", &[], "use \"pull_policy\", such as every_12h"),
];

const UNSUPPORTED_IN_STACKS: &[Key] = &[
    ("pre_start", &[], "use a service with \"depends_on\" and service_completed_successfully"),
    ("post_start", &[], "run the program in the entrypoint of the image"),
    ("pre_stop", &[], "handle the stop signal in the program, and set \"stop_grace_period\""),
    ("annotations", &[], "use \"labels\""),
    ("cgroup_parent", &[], "set limits in \"deploy.resources\""),
    ("external_links", &[], "connect both applications to the same external network"),
    ("storage_opt", &[], "use a tmpfs with a size"),
    ("userns_mode", &["host"], "user namespaces are a setting of the node: remove it"),
    ("volume_driver", &["local"], "set \"driver\" in the top-level \"volumes\""),
    ("ipc", &["private", "shareable"], "tasks have their own shared memory: use \"shm_size\""),
    ("cgroup", &["private"], "tasks have their own cgroup namespace: remove it"),
    ("uts", &[], "use \"hostname\""),
    ("mac_address", &[], "tasks get their addresses from the network: remove it"),
];

/// The keys that a stack only applies under Compose's rules.
const UNSUPPORTED_BY_DOCKER_RULES: &[Key] = &[
    ("privileged", &[], "use \"cap_add\" and \"devices\", or \"swarmctl deploy --rules compose\""),
    ("pid", &["private"], "tasks have their own processes: remove it"),
    ("volumes_from", &[], "mount the same volume in both services"),
];

/// The command that follows Docker Compose, also for a stack that exists.
pub(crate) const DEPLOY: &str = "\"swarmctl deploy --rules compose\"";

/// The advice for an application that a swarm cannot run.
pub(crate) const ON_ONE_NODE: &str = "run \"swarmctl compose up\" on a node";

/// The unsupported keys that `docker stack deploy` ignores. In a stack, they only cause warnings.
const IGNORED_BY_STACK_DEPLOY: [&str; 10] = [
    "cgroup_parent",
    "cgroupns_mode",
    "credential_spec",
    "external_links",
    "ipc",
    "isolation",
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

const STACK_NETWORK_MODES: [&str; 3] = ["host", "bridge", "none"];

/// The warning for a key that only has an effect here.
pub(crate) const APPLIED_NOTE: &str = "it is applied, although \"docker stack deploy\" ignores it";

/// Warns of the keys with which a stack runs differently than in Docker.
fn warn_of_applied(fields: &mut Fields) {
    let mut items: Vec<Item> =
        APPLIED_HERE.iter().filter_map(|key| fields.get_if_enabled(key)).collect();
    let is_applied = |item: &Item| STACK_NETWORK_MODES.map(Some).contains(&item.node.text());
    items.extend(fields.get("network_mode").filter(is_applied));
    // A restart policy overrides `restart`, which then makes no difference.
    let policy = fields.item.node.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
    if policy.is_none() {
        // Services always restart by default, so these two values change nothing.
        let is_default =
            |item: &Item| matches!(item.node.text(), Some("always" | "unless-stopped"));
        items.extend(fields.get("restart").filter(|item| !is_default(item)));
    }
    for item in items {
        item.warning(APPLIED_NOTE);
    }
}

/// Reports the keys of a service that have no effect. Those that Docker ignores too get a warning,
/// and the others an error.
pub(crate) fn report(fields: &mut Fields) {
    let is_stack = !fields.item.context.is_local();
    let stack_keys: &[Key] = if is_stack { UNSUPPORTED_IN_STACKS } else { &[] };
    let follows_compose = fields.item.context.follows_compose();
    let docker_keys: &[Key] = if follows_compose { &[] } else { UNSUPPORTED_BY_DOCKER_RULES };
    // Commands that create nothing, such as `ps` and `down`, set `skips_contents`. They only warn,
    // so that they work on any Docker Compose project.
    let creates_nothing = fields.item.context.input.skips_contents;
    for (key, defaults, advice) in
        UNSUPPORTED_EVERYWHERE.iter().chain(stack_keys).chain(docker_keys)
    {
        let stack_deploy_ignores = is_stack && IGNORED_BY_STACK_DEPLOY.contains(key);
        if creates_nothing || stack_deploy_ignores || DISCARDED_BY_ENGINE.contains(key) {
            fields.warn_unless(key, defaults, advice);
        } else {
            fields.reject_unless(key, defaults, advice);
        }
    }
    let has_sidecar = is_stack && names_sidecar(fields);
    if fields.item.context.is_compose_stack() {
        if !has_sidecar {
            let advice = format!("use host, bridge, none or service:SERVICE, or {ON_ONE_NODE}");
            fields.reject_unless("network_mode", &STACK_NETWORK_MODES, &advice);
        }
        let advice = format!("tasks cannot share a namespace: remove it, or {ON_ONE_NODE}");
        fields.reject_unless("pid", &["host", "private"], &advice);
        fields.reject_unless("ipc", &["host", "none", "private", "shareable"], &advice);
    } else if is_stack {
        let advice = "tasks use host, bridge or none, or their own network namespace: to reach \
                      another service, connect both services to a network";
        let bypass =
            format!("its traffic would bypass the other service, even a VPN: use {DEPLOY}");
        let advice = if has_sidecar { bypass.as_str() } else { advice };
        fields.reject_unless("network_mode", &STACK_NETWORK_MODES, advice);
        warn_of_applied(fields);
        let policy = fields.get("pull_policy");
        if let Some(item) = policy.filter(|item| item.node.text() == Some("never")) {
            item.reject_unsupported("nodes download the images that they lack: remove it");
        }
    }
    let networks = fields.get("networks").filter(Item::is_map);
    for (_, network) in networks.iter().flat_map(Item::entries) {
        // `fields` reports a network that is not a map, so it is also called outside of stacks.
        let Some(mut network_fields) = network.fields().filter(|_| is_stack) else { continue };
        let advice = "tasks get their addresses from the network: use the name of the service";
        network_fields.warn_if_set("mac_address", advice);
        for key in ["ipv4_address", "ipv6_address"].into_iter().filter(|_| !follows_compose) {
            network_fields.warn_if_set(key, &format!("{advice}, or {DEPLOY}"));
        }
        for key in ["priority", "gw_priority"] {
            let advice = "the default route of a task leads to its node: remove it";
            if follows_compose {
                network_fields.warn_unless(key, &["0"], advice);
            } else {
                network_fields.reject_unless(key, &["0"], advice);
            }
        }
    }
}

/// Whether `network_mode` names a service.
pub(crate) fn names_sidecar(fields: &mut Fields) -> bool {
    let mode = fields.get("network_mode").and_then(|item| item.node.text());
    mode.is_some_and(|mode| mode.starts_with("service:"))
}
