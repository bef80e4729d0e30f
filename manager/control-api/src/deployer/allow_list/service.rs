//! The part of the allow-list for a service, without its container.

use store::Kind;
use types::backup::BackupSettings;
use types::container_spec::MountKind;
use types::dependency::{Dependency, DependencyCondition};
use types::network::{
    Affinity, EndpointMode, EndpointSpec, NetworkAttachmentSpec, NetworkTarget, Protocol,
    PublishMode, PublishedPort,
};
use types::resources::{
    BlockIo, CpuOptions, GenericResources, Limits, PIDS_DEFAULT, ResourceRequirements, Resources,
};
use types::route::{Route, Tls};
use types::schedule::Overlap;
use types::service::{ServiceMode, labels};
use types::stack::{ComposeOptions, STACK_IMAGE_LABEL};
use types::task::{Placement, RestartPolicy};
use types::update::UpdateConfig;
use types::{ContainerSpec, LogDriver, Schedule, ServiceSpec, TaskSpec};

use super::{AllowList, Stage};
use crate::deployer::WORKERS_ONLY;

impl AllowList<'_> {
    pub(in crate::deployer) fn check_service(&mut self, spec: &ServiceSpec) {
        let ServiceSpec {
            name,
            labels,
            task,
            mode,
            update_config,
            rollback_config,
            endpoint,
            depends_on,
            schedule,
            spelling: _,
        } = spec;
        let stored = self.state.service_by_name(name);
        self.begin(Kind::Service, name, stored.map(|service| &service.spec.labels));
        // Routes and backups are checked below, and the maximum of autoscaling with the totals.
        let [route, listen, steps, matches, error_rate, autoscale, rebalance, backup, command] =
            labels::ALL;
        let settings = [route, listen, steps, matches, error_rate, autoscale, rebalance, backup];
        let known = [settings.as_slice(), &[command, STACK_IMAGE_LABEL]].concat();
        self.check_labels("Labels", labels, &known);
        spec.routes().iter().for_each(|route| self.check_route(route));
        if let Some(settings) = spec.backup() {
            self.check_backup(spec, settings);
        }
        match mode {
            ServiceMode::Replicated { replicas: _ }
            | ServiceMode::Global {}
            | ServiceMode::ReplicatedJob { max_concurrent: _, total_completions: _ }
            | ServiceMode::GlobalJob {} => {}
        }
        for UpdateConfig {
            parallelism: _,
            delay: _,
            failure_action: _,
            monitor: _,
            max_failure_ratio: _,
            order: _,
        } in [update_config, rollback_config]
        {}
        if let Some(Schedule { expression: _, timezone: _, overlap, window: _ }) = schedule {
            let is_bounded = match overlap {
                Overlap::Forbid | Overlap::Replace => true,
                Overlap::Allow => false,
            };
            self.require(
                is_bounded,
                "Schedule",
                "runs that overlap, which the totals cannot count",
            );
        }
        self.check_endpoint(endpoint);
        depends_on.iter().for_each(|dependency| self.check_dependency(dependency));
        self.check_task(task);
    }

    fn check_route(&mut self, route: &Route) {
        let Route { host, path: _, port: _, tls, is_h2c: _, strips: _, timeout: _ } = route;
        // A longer path takes the traffic of a shorter one, and a host that of its wildcard. So a
        // pattern covers only unused hosts.
        let pattern = format!("*.{}", host.split_once('.').unwrap_or_default().1);
        let is_unused = [host, &pattern].into_iter().all(|name| {
            self.state.routes_of_host(name).all(|(_, other)| self.deployer.owns(&other.spec.labels))
        });
        let is_granted = (*host != pattern && self.deployer.has(&format!("route={host}")))
            || (is_unused && self.deployer.has(&format!("route={pattern}")));
        if !is_granted {
            self.refuse_without_grant("Labels", "route", host);
        }
        match tls {
            Tls::Auto | Tls::Off => {}
            Tls::Secret(name) => {
                let stored = self.state.secret_by_name(name).map(|secret| &secret.spec);
                self.check_use("Labels", Kind::Secret, name, stored);
            }
        }
    }

    /// A repository is named after its service, and a restore replaces volumes by their names.
    /// `shop_x_db` could also be the name of either in the stack `shop_x`.
    fn check_backup(&mut self, spec: &ServiceSpec, settings: BackupSettings) {
        let BackupSettings { every: _, keep: _, pause: _, failover } = settings;
        let is_only_ours = |name: &str| {
            let suffix = self.suffix(name).map(|rest| rest.replace("{{.Task.Slot}}", ""));
            suffix.is_some_and(|rest| !rest.contains(['_', '{']))
        };
        let mut volumes = spec.task.container.mounts.iter().filter(|mount| {
            mount.kind == MountKind::Volume && !mount.source.is_empty() && !failover.is_zero()
        });
        let what = if !is_only_ours(&spec.name) {
            "backups of a service with _ in its name: rename it"
        } else if volumes.any(|mount| !is_only_ours(&mount.source)) {
            "failover for a volume with _ in its name: rename it"
        } else {
            return;
        };
        self.refuse("Labels", labels::BACKUP, what);
    }

    fn check_endpoint(&mut self, endpoint: &EndpointSpec) {
        const FIELD: &str = "EndpointSpec.Ports";
        let EndpointSpec {
            mode: EndpointMode::Vip | EndpointMode::Dnsrr,
            affinity: Affinity::None | Affinity::SourceIp,
            ports,
        } = endpoint;
        for PublishedPort {
            name: _,
            protocol: Protocol::Tcp | Protocol::Udp | Protocol::Sctp,
            target_port: _,
            published_port,
            mode: PublishMode::Ingress | PublishMode::Host,
            host_ip,
            interface,
            prefer_local: _,
        } in ports
        {
            if *published_port != 0 && !self.deployer.has(&format!("port={published_port}")) {
                self.refuse_without_grant(FIELD, "port", &published_port.to_string());
            }
            let is_everywhere = host_ip.is_none() && interface.is_empty();
            self.require(is_everywhere, FIELD, "a port on one address or interface");
        }
    }

    fn check_dependency(&mut self, dependency: &Dependency) {
        use DependencyCondition::{Completed, Healthy, Started};
        let Dependency {
            service,
            condition: Started | Healthy | Completed,
            restart: _,
            required: _,
        } = dependency;
        let is_allowed = match (self.state.service_by_name(service), self.stage) {
            (Some(stored), Stage::Request(_) | Stage::Stored | Stage::Planned) => {
                self.is_own(&stored.spec.labels)
            }
            (None, Stage::Request(_) | Stage::Stored | Stage::Planned) => {
                self.suffix(service).is_some()
            }
        };
        if !is_allowed {
            self.refuse("DependsOn", service, "a dependency outside of its stack");
        }
    }

    fn check_task(&mut self, task: &TaskSpec) {
        let TaskSpec {
            container,
            resources,
            restart_policy: RestartPolicy { condition: _, delay: _, max_attempts: _, window: _ },
            placement: Placement { constraints, preferences: _, max_replicas: _, platforms: _ },
            networks,
            force_update: _,
            log_driver,
            compose,
        } = task;
        if let Some(ComposeOptions { privileged, host_pid }) = compose {
            self.require(!privileged, "Compose.Privileged", "privileged");
            self.require(!host_pid, "Compose.HostPid", "pid: host");
        }
        self.check_container(container, task.rules());
        self.check_resources(resources);
        let is_placed = self.deployer.has("managers") || constraints.contains(&WORKERS_ONLY.into());
        let what = "managers: the grant managers would allow it";
        self.require(is_placed || !self.needs_additions(), "Placement", what);
        self.require(!networks.is_empty(), "Networks", "the default bridge of a node");
        networks.iter().for_each(|attachment| self.check_attachment(attachment, container));
        // The driver syslog can open the sockets and the key files of the node.
        if let Some(LogDriver { name, options }) = log_driver {
            let is_off = name == "none" && options.is_empty();
            self.require(is_off, "LogDriver", "settings for logs, except the driver none");
        }
    }

    fn check_resources(&mut self, resources: &ResourceRequirements) {
        let ResourceRequirements {
            limits: Limits { nano_cpus: _, memory_bytes: limit_bytes, pids },
            reservations: Resources { nano_cpus, memory_bytes: reserved_bytes, generic },
            swap_bytes,
            memory_swappiness,
            cpu,
            block_io,
        } = resources;
        let mut require = |is_allowed, what: &str| self.require(is_allowed, "Resources", what);
        require(*pids <= PIDS_DEFAULT, &format!("more than {PIDS_DEFAULT} processes"));
        let reserves_only_memory = *nano_cpus == 0 && *generic == GenericResources::default();
        require(reserves_only_memory, "reservations other than memory");
        require(reserved_bytes <= limit_bytes, "a reservation above the memory limit");
        require(swap_bytes.is_none() && memory_swappiness.is_none(), "settings for swap");
        require(*cpu == CpuOptions::default(), "shares or sets of processors");
        require(*block_io == BlockIo::default(), "settings for block devices");
        let is_limited = *limit_bytes > 0 || !self.needs_additions();
        self.require(is_limited, "Resources", "a service without a memory limit");
    }

    fn check_attachment(&mut self, attachment: &NetworkAttachmentSpec, container: &ContainerSpec) {
        const FIELD: &str = "Networks";
        let NetworkAttachmentSpec { target, aliases, driver_options } = attachment;
        self.require(driver_options.is_empty(), FIELD, "driver_opts");
        let requested = target.to_string();
        let stored = match target {
            NetworkTarget::None => return,
            NetworkTarget::Host | NetworkTarget::Bridge => {
                return self.refuse(
                    FIELD,
                    &requested,
                    &format!("the network {requested} of a node"),
                );
            }
            NetworkTarget::Id(id) => self.state.network(*id),
            NetworkTarget::Unresolved(name) => self.state.network_by_name(name),
        };
        let is_own = match (stored, self.stage) {
            (Some(network), Stage::Request(_) | Stage::Stored | Stage::Planned) => {
                self.is_own(&network.spec.labels)
            }
            (None, Stage::Request(request)) => {
                request.networks.iter().any(|network| network.name == requested)
            }
            // Only a version that has been replaced can refer to a removed network.
            (None, Stage::Stored | Stage::Planned) => true,
        };
        if is_own {
            return;
        }
        let name = stored.map_or(&requested, |network| &network.spec.name);
        if self.deployer.has(&format!("network={name}")) {
            let is_allowed = aliases.is_empty() || !self.needs_additions();
            self.require(is_allowed, FIELD, "aliases on a shared network");
            // DNS resolves it like an alias.
            let what = "a hostname on a shared network";
            self.require(container.hostname.is_empty(), "ContainerSpec.Hostname", what);
        } else {
            // The refusal of a request must not translate an ID into a name.
            let shown = if matches!(self.stage, Stage::Request(_)) { &requested } else { name };
            self.refuse_without_grant(FIELD, "network", shown);
        }
    }
}
