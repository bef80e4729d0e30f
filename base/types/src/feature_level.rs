//! Feature levels: daemons of different releases in one cluster.
//!
//! Managers apply the same changes, so all of them must know every field. The level of the cluster
//! rises when an object needs it for the first time, and only if all managers support it. Until
//! then, the previous release can be installed again. The level never falls: a manager that does
//! not support it must not apply any changes. Tasks only run on nodes that support their options.
//!
//! A hint is a stored field that needs no level: an older manager drops it, and then just behaves
//! as its release always does. These fields are hints:
//!
//! * Cluster: the default of `replace_after`, `timeout_factor`, `lost_volumes` and `lost_images`.
//! * Node: `is_unreachable`, `name`, `missing_volumes`, `volume_drivers`, `public_addresses`,
//!   `addresses`, `imported_at` of its volumes, and `tags`, `created` and `visibility` of its images.
//! * Status of a node: `is_awaited` and `copies`.
//! * Service: `spelling`, `deployment`, its history, `rollout`, `first_stable_version` of its
//!   trial, its `logins` for other registries than that of its image, and the `kept_addresses` of
//!   its endpoint.
//! * Stack: `deployment`, its history, `is_firewalled`, `notes`, and `credentials` and `removed`
//!   of its previous objects.
//! * Task: `routes`, `listen_timeout`, `ignores_exposed_ports`, `quick_failures`, `is_stand_in`, and
//!   `regular_check_after` and `is_unhealthy` of its container.
//! * The `created_version` of all objects, and `scheduled_since` and `other_series` of a job.
//! * The `disk` and the `missing_controllers` of a node.
//! * The `slots` of the volumes of a node, and its `unlisted_volumes`.
//! * The `cause` in the status of a task or an update. `proto::legacy` restores it from the text.
//! * The table of the tags of images.
//! * The `builds` of a stack, and the `commit` of a deployment.
//! * The `used_paths` and the `listed_addrs` of a node.
//! * Backups: `lines`; `test`, `absence` and `failover` of a record; and `counter`, `is_final`,
//!   `health`, `paths` and the sizes of its result.

use crate::backup::PathOptions;
use crate::bandwidth::Bandwidth;
use crate::blocked::BLOCKED_LABEL;
use crate::cluster::REPLACE_AFTER_DEFAULT;
use crate::container_spec::{HostAddress, Mount, MountKind, Privileges};
use crate::deployer::CONFINED_LABEL;
use crate::resources::{BlockIoKind, ResourceRequirements, Resources};
use crate::route::Route;
use crate::{ClusterSpec, ContainerSpec, Node, NodeRole, ServiceSpec, TaskSpec};

/// The highest feature level of this daemon. It rises in every release that stores something new.
///
/// | level | features |
/// |---|---|
/// | 1 | everything before levels were introduced |
/// | 2 | volumes, log drivers, traces, and the container options in [`task_level`] |
/// | 3 | `host-gateway`, service labels in placeholders, new addresses of running tasks |
/// | 4 | jobs, stacks, dependencies between services, local containers on networks of the swarm, weights of block devices, trusted keys, `replace_after`, smaller snapshots |
/// | 5 | copies of images, moves of volumes, requests to the machines of other nodes |
/// | 6 | trials, autoscaling, rebalancing |
/// | 7 | routes, their certificates, and the trials and autoscaling that count requests |
/// | 8 | own AppArmor profiles, bandwidth limits, verification of local images |
/// | 9 | services that exchange routes in one transaction, networks with a configuration of each node |
/// | 10 | the mesh between nodes, upgrades and reboots by a client |
/// | 11 | scheduled backups, restores and leases |
/// | 12 | deployers, notifications |
/// | 13 | the firewall for the containers of deployers, stacks with Compose's rules, one-off jobs, the heartbeat, the port of WireGuard, the retention of logs; on nodes also the logs of removed tasks, the history of usage, the origins of tags, spare copies, and loads and saves for clients |
/// | 14 | redirects, protections, compression and error pages of routes; certificates by DNS |
/// | 15 | certificates by DNS with version 5 of lego, fixed addresses, sidecars, routes to the network of a node, moves of stacks, the backup options `paths` and `exclude` |
pub const FEATURE_LEVEL: u32 = 15;

/// The feature level that managers and nodes need for fixed addresses. Slots only begin to keep their
/// addresses when all managers support it, which does not raise the level of the cluster.
pub const KEPT_ADDRESS_LEVEL: u32 = 15;

/// The feature level that managers and nodes need for sidecars, and for routes to the network `host`.
pub const SHARED_NETWORK_LEVEL: u32 = 15;

/// The feature level that managers need to order certificates with version 5 of lego.
pub const LEGO_5_LEVEL: u32 = 15;

/// The feature level that managers and nodes need for the options of routes beyond the
/// [basic ones](crate::route::Route::basic), and for certificates by DNS.
pub const ROUTE_OPTIONS_LEVEL: u32 = 14;

/// The feature level of the managers that keep a service stopped while its data returns. That state
/// is brief, so it does not raise the level of the cluster.
pub const DATA_RETURN_LEVEL: u32 = 15;

/// Nodes tell which paths they have, and managers follow the node that a user selects for a stack.
pub const STACK_NODE_LEVEL: u32 = 15;

/// The feature level that managers and nodes need to [block destinations](crate::blocked).
pub const FIREWALL_LEVEL: u32 = 13;

/// The feature level that managers and nodes need for stacks with Compose's rules.
pub const COMPOSE_LEVEL: u32 = 13;

/// The feature level of managers that remove one-off jobs, and of nodes that await their clients.
pub const ONE_OFF_LEVEL: u32 = 13;

/// The feature level that managers and nodes need for restore tests, drills, and the backups of
/// stopped volumes.
pub const RESTORE_TEST_LEVEL: u32 = 13;

/// The feature level that managers need to store [`ClusterSpec::log_retention`], and nodes to keep
/// the logs of removed tasks.
pub const KEPT_LOGS_LEVEL: u32 = 13;

/// The feature level of nodes that list their running tasks when they register.
pub const RUNNING_TASKS_LEVEL: u32 = 13;

/// The feature level of nodes that record their [usage](crate::usage).
pub const USAGE_HISTORY_LEVEL: u32 = 13;

/// The feature level of nodes that remove all volumes of a stack on request.
pub const STACK_VOLUMES_LEVEL: u32 = 13;

/// The feature level that managers need to store deployers, and nodes to confine their builds and
/// volumes.
pub const DEPLOYER_LEVEL: u32 = 12;

/// The feature level that managers need to store the settings and the state of notifications.
pub const NOTIFICATION_LEVEL: u32 = 12;

/// The feature level that managers need to store the secret of the heartbeat.
pub const HEARTBEAT_LEVEL: u32 = 13;

/// The feature level that managers need to store backups, and nodes to save and restore volumes.
pub const BACKUP_LEVEL: u32 = 11;

/// The feature level that managers and nodes need to restore what was saved under other names.
pub const RESTORE_ORIGIN_LEVEL: u32 = 13;

/// The feature level that managers need for `copy=off`, and for the options of restic.
pub const BACKUP_OPTIONS_LEVEL: u32 = 13;

/// The feature level of nodes that save and restore absolute paths. Only the options `paths` and
/// `exclude` raise the level of the cluster, because an earlier release would ignore their label.
pub const BACKUP_PATHS_LEVEL: u32 = 15;

/// The feature level that managers and nodes need in a swarm with a mesh.
pub const MESH_LEVEL: u32 = 10;

/// The feature level that managers and nodes need in a swarm with another port for WireGuard.
pub const WIREGUARD_PORT_LEVEL: u32 = 13;

/// The feature level of nodes that install releases and reboot when a client requests it.
pub const MAINTENANCE_LEVEL: u32 = 10;

/// The feature level of managers that check routes only at the end of a transaction, so that two
/// services can exchange theirs.
pub const ROUTE_EXCHANGE_LEVEL: u32 = 9;

/// The feature level of managers that accept a network whose configuration only the nodes have.
pub const NODE_CONFIG_LEVEL: u32 = 9;

/// The feature level that managers need to store `verify_local_images`, and nodes to apply it.
pub const LOCAL_TRUST_LEVEL: u32 = 8;

/// The feature level that managers and nodes need for routes.
pub const ROUTE_LEVEL: u32 = 7;

/// The feature level that managers need for trials (canary and blue-green deployments), autoscaling
/// and rebalancing. Nodes need it for trials and autoscaling.
pub const RELEASE_LEVEL: u32 = 6;

/// The feature level of a new cluster: the one of the previous release.
pub const INITIAL_LEVEL: u32 = 2;

/// The feature level that managers need to store the labels of a service in its tasks.
pub const SERVICE_LABELS_LEVEL: u32 = 3;

/// The feature level that leaders need to order copies of images, and nodes to keep them.
pub const IMAGE_COPIES_LEVEL: u32 = 5;

/// The feature level of nodes that report the origins of their tags, and keep spare copies.
pub const IMAGE_ORIGIN_LEVEL: u32 = 13;

/// The feature level that managers need to store the move of a volume, and nodes to carry it out.
pub const VOLUME_MOVE_LEVEL: u32 = 5;

/// The feature level at which nodes accept managers' requests for their images, volumes and disks.
pub const MACHINE_REQUESTS_LEVEL: u32 = 5;

/// The feature level of nodes that load an archive under a given name, and save images for users of
/// other nodes.
pub const IMAGE_ARCHIVES_LEVEL: u32 = 13;

/// The feature level that managers need to store jobs.
pub const JOB_LEVEL: u32 = 4;

/// The feature level that managers need to store local containers on networks of the swarm.
pub const LOCAL_CONTAINER_LEVEL: u32 = 4;

/// The feature level that managers need to store stacks.
pub const STACK_LEVEL: u32 = 4;

/// The feature level that managers need to store dependencies between services.
pub const DEPENDENCY_LEVEL: u32 = 4;

/// The feature level that managers need to store trusted keys, and nodes to verify images.
pub const TRUST_LEVEL: u32 = 4;

/// The feature level that managers need to store [`ClusterSpec::replace_after`].
pub const REPLACE_AFTER_LEVEL: u32 = 4;

/// The feature level that managers need to read snapshots in which tasks omit their service's spec.
pub const SHARED_SPEC_LEVEL: u32 = 4;

/// The feature level of managers that adopt the Raft timeouts of their leader.
pub const TIMEOUT_LEVEL: u32 = 4;

/// The feature level that managers need to store the trace of a service.
pub const TRACE_LEVEL: u32 = 2;

/// The feature level that nodes need to change the addresses of a running task.
pub const ADDRESS_CHANGE_LEVEL: u32 = 3;

/// The feature level that nodes need to accept requests to their containers from managers, and
/// leaders to permit them.
pub const CONTAINER_REQUESTS_LEVEL: u32 = 3;

/// Whether the node supports this level. A node reports its level when it connects, before it is
/// ready; until then it only counts as supporting level 1.
#[must_use]
pub fn supports(node: &Node, level: u32) -> bool {
    let reported = node.description.as_ref();
    level <= 1 || reported.is_some_and(|description| description.feature_level >= level)
}

/// A manager that does not support this level or has not reported its own one yet.
pub fn unsupporting_manager<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    level: u32,
) -> Option<&'a Node> {
    nodes.into_iter().find(|node| {
        let is_manager = node.spec.role == NodeRole::Manager || node.manager_status.is_some();
        is_manager && !supports(node, level)
    })
}

/// The feature level that managers need to store this spec without losing a part of it.
#[must_use]
pub fn required_level(spec: &ServiceSpec) -> u32 {
    let settings = spec.settings();
    highest([
        (JOB_LEVEL, spec.mode.is_job()),
        (DEPENDENCY_LEVEL, !spec.depends_on.is_empty()),
        (RELEASE_LEVEL, !settings.update_steps.is_empty()),
        (RELEASE_LEVEL, settings.autoscale.is_some()),
        (RELEASE_LEVEL, settings.rebalances),
        (ROUTE_LEVEL, !settings.routes.is_empty()),
        (ROUTE_OPTIONS_LEVEL, settings.routes.iter().any(Route::has_later_options)),
        (SHARED_NETWORK_LEVEL, spec.has_route_to_node()),
        (BACKUP_LEVEL, settings.backup.is_some()),
        (BACKUP_OPTIONS_LEVEL, settings.backup.is_some_and(|backup| backup.is_in_place)),
        (BACKUP_PATHS_LEVEL, spec.path_options() != PathOptions::default()),
        (task_level(&spec.task), true),
    ])
}

/// The feature level that managers need to store these settings.
#[must_use]
pub fn cluster_level(spec: &ClusterSpec) -> u32 {
    let has_custom_replace_after =
        spec.replace_after.is_some_and(|time| time != REPLACE_AFTER_DEFAULT);
    highest([
        (TRUST_LEVEL, !spec.trusted_keys.is_empty()),
        (REPLACE_AFTER_LEVEL, has_custom_replace_after),
        (ROUTE_LEVEL, spec.routes.is_some()),
        (LOCAL_TRUST_LEVEL, spec.verifies_local_images()),
        (KEPT_LOGS_LEVEL, spec.log_retention.is_some()),
        (MESH_LEVEL, spec.network.mesh),
        (WIREGUARD_PORT_LEVEL, spec.network.wireguard_port.is_some()),
        (NOTIFICATION_LEVEL, spec.notifies_through().is_some()),
        (HEARTBEAT_LEVEL, spec.beats_through().is_some()),
        (ROUTE_OPTIONS_LEVEL, spec.acme_dns().is_some()),
        (LEGO_5_LEVEL, spec.acme_dns().is_some_and(|dns| dns.is_lego_5)),
    ])
}

/// The feature level that managers and nodes need for this task.
#[must_use]
pub fn task_level(spec: &TaskSpec) -> u32 {
    // The complete pattern makes sure that a new option gets its level below.
    let ContainerSpec {
        hosts,
        image: _,
        labels,
        command: _,
        args: _,
        hostname: _,
        env: _,
        dir: _,
        user: _,
        groups: _,
        stop_signal: _,
        stop_grace_period: _,
        stop_delay: _,
        mounts,
        read_only: _,
        capability_add: _,
        capability_drop: _,
        privileges,
        ulimits: _,
        healthcheck: _,
        secrets: _,
        configs: _,
        dns: _,
        init: _,
        tty: _,
        open_stdin: _,
        sysctls: _,
        oom_score_adj: _,
        shm_size_bytes: _,
        devices: _,
        device_cgroup_rules: _,
    } = &spec.container;
    let mut hosts = hosts.iter();
    let mut limits = spec.resources.block_io.limits.iter();
    // The numbers are the levels in the table at `FEATURE_LEVEL`.
    highest([
        (2, !has_only_level_1_options(spec)),
        (3, hosts.any(|host| host.address == HostAddress::HostGateway)),
        (SERVICE_LABELS_LEVEL, spec.uses_service_labels()),
        (4, limits.any(|limit| limit.kind == BlockIoKind::Weight)),
        (8, !privileges.apparmor.profile.is_empty()),
        (8, Bandwidth::of(labels).is_ok_and(Bandwidth::is_limited)),
        (COMPOSE_LEVEL, spec.compose.is_some()),
        (KEPT_ADDRESS_LEVEL, spec.has_fixed_address()),
        (SHARED_NETWORK_LEVEL, spec.sidecar().is_some() || spec.is_sidecar()),
        (ONE_OFF_LEVEL, spec.is_one_off()),
        (FIREWALL_LEVEL, labels.contains_key(BLOCKED_LABEL)),
        (
            DEPLOYER_LEVEL,
            mounts.iter().any(|mount| mount.volume.labels.contains_key(CONFINED_LABEL)),
        ),
    ])
}

/// The highest level whose flag is set because its feature is in use; 1 without any.
fn highest(used: impl IntoIterator<Item = (u32, bool)>) -> u32 {
    let levels = used.into_iter().filter_map(|(level, is_used)| is_used.then_some(level));
    levels.max().unwrap_or(1)
}

/// Whether a task uses only options of level 1: resetting all later ones changes nothing.
fn has_only_level_1_options(spec: &TaskSpec) -> bool {
    let container = &spec.container;
    let resources = &spec.resources;
    let level_1_container = ContainerSpec {
        init: false,
        tty: false,
        open_stdin: false,
        sysctls: [].into(),
        oom_score_adj: 0,
        shm_size_bytes: 0,
        devices: vec![],
        device_cgroup_rules: vec![],
        privileges: Privileges {
            no_new_privileges: container.privileges.no_new_privileges,
            ..Privileges::default()
        },
        mounts: container.mounts.iter().map(level_1_mount).collect(),
        ..container.clone()
    };
    let level_1_resources = ResourceRequirements {
        limits: resources.limits,
        reservations: Resources {
            nano_cpus: resources.reservations.nano_cpus,
            memory_bytes: resources.reservations.memory_bytes,
            ..Resources::default()
        },
        ..ResourceRequirements::default()
    };
    level_1_container == *container && level_1_resources == *resources && spec.log_driver.is_none()
}

/// The mount reduced to level 1, which has only bind mounts and tmpfs. The result differs from
/// `mount` if that uses a later type or option.
fn level_1_mount(mount: &Mount) -> Mount {
    let kind = match mount.kind {
        MountKind::Bind | MountKind::Volume | MountKind::Image => MountKind::Bind,
        MountKind::Tmpfs => MountKind::Tmpfs,
    };
    Mount {
        kind,
        source: mount.source.clone(),
        target: mount.target.clone(),
        read_only: mount.read_only,
        tmpfs_size_bytes: mount.tmpfs_size_bytes,
        tmpfs_mode: mount.tmpfs_mode,
        ..Mount::default()
    }
}

/// Fails if this daemon does not support a cluster with this level.
pub fn check_support(level: u32) -> Result<(), String> {
    if level <= FEATURE_LEVEL {
        return Ok(());
    }
    Err(format!(
        "this cluster uses feature level {level}, but this version of swarmd supports up to \
         {FEATURE_LEVEL}: install a newer version"
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::container_spec::{AppArmorMode, BindOptions, HostAlias};
    use crate::{LogDriver, TaskSpec};

    /// Changes a default spec. The second argument is a plain bind mount that it may add.
    type Edit = fn(&mut TaskSpec, Mount);

    #[test]
    fn older_daemons_are_beyond_the_settings_that_they_would_ignore() {
        for (mesh, wireguard_port, level) in
            [(false, None, 1), (true, None, MESH_LEVEL), (true, Some(51_821), WIREGUARD_PORT_LEVEL)]
        {
            let mut spec = ClusterSpec::default();
            spec.network.mesh = mesh;
            spec.network.wireguard_port = wireguard_port;
            assert_eq!(cluster_level(&spec), level);
            assert_eq!(spec.network.beyond(level), None);
            assert_eq!(spec.network.beyond(level - 1).is_some(), level > 1);
        }
    }

    #[test]
    fn only_new_options_need_a_higher_level() {
        let bind =
            || Mount { source: "/srv".to_owned(), target: "/data".into(), ..Mount::default() };
        let edits: [(&str, u32, Edit); 14] = [
            ("nothing", 1, |_, _| {}),
            ("bind mount", 1, |task, bind| task.container.mounts.push(bind)),
            ("limits", 1, |task, _| task.resources.limits.pids = 5),
            ("no new privileges", 1, |task, _| {
                task.container.privileges.no_new_privileges = true;
            }),
            ("volume", 2, |task, bind| {
                let kind = MountKind::Volume;
                task.container.mounts.push(Mount { kind, ..bind });
            }),
            ("created source", 2, |task, bind| {
                let bind_options =
                    BindOptions { create_mountpoint: true, ..BindOptions::default() };
                task.container.mounts.push(Mount { bind: bind_options, ..bind });
            }),
            ("AppArmor", 2, |task, _| {
                task.container.privileges.apparmor.mode = AppArmorMode::Disabled;
            }),
            ("AppArmor profile", 8, |task, _| {
                task.container.privileges.apparmor.profile = "own".to_owned();
            }),
            ("bandwidth", 8, |task, _| {
                let label = crate::bandwidth::SEND_LABEL.to_owned();
                task.container.labels.insert(label, "1m".to_owned());
            }),
            ("SELinux", 2, |task, _| {
                task.container.privileges.selinux.disable = true;
            }),
            ("log driver", 2, |task, _| task.log_driver = Some(LogDriver::default())),
            ("swap", 2, |task, _| task.resources.swap_bytes = Some(0)),
            ("label of the service", 3, |task, _| {
                task.container.env = vec!["A={{.Service.Labels.tier}}".to_owned()];
            }),
            ("host gateway", 3, |task, _| {
                let name = "node".to_owned();
                let address = HostAddress::HostGateway;
                task.container.hosts.push(HostAlias { address, name });
            }),
        ];
        for (name, level, edit) in edits {
            let mut spec = ServiceSpec::default();
            edit(Arc::make_mut(&mut spec.task), bind());
            assert_eq!(required_level(&spec), level, "{name}");
        }
    }
}
