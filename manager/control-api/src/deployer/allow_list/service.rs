//! The part of the allow-list for a service, without its container.

use store::Kind;
use types::backup::BackupSettings;
use types::container_spec::MountKind;
use types::dependency::{Dependency, DependencyCondition};
use types::deployer::{MANAGERS, WORKERS_ONLY};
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
use types::stack::volumes::Derived;
use types::stack::{ComposeOptions, STACK_IMAGE_LABEL};
use types::task::{Placement, RestartPolicy};
use types::update::UpdateConfig;
use types::{ContainerSpec, LogDriver, Schedule, ServiceSpec, TaskSpec};

use super::{AllowList, Stage};

/// The others select memory of the node, or patterns that its daemon evaluates.
const LOG_OPTIONS: [&str; 7] = ["max-size", "max-file", "compress", "mode", "tag", "labels", "env"];
const LOG_BYTES_MAX: u64 = 1 << 30;

/// Routes and backups have their own checks, and the maximum of autoscaling counts in the totals.
fn known_labels() -> Vec<&'static str> {
    let [
        route,
        listen,
        steps,
        matches,
        error_rate,
        autoscale,
        rebalance,
        backup,
        command,
        accept,
        disposable,
        unsaved,
        writers,
        after_copy,
    ] = labels::ALL;
    let settings = [route, listen, steps, matches, error_rate, autoscale, rebalance, backup];
    [
        settings.as_slice(),
        &[accept, disposable, unsaved, writers, after_copy],
        &[command, labels::BACKUP_IF_UNNAMED, labels::BACKUP_PATHS, STACK_IMAGE_LABEL],
        &types::schedule::LABELS,
    ]
    .concat()
}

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
        self.check_labels("Labels", labels, &known_labels());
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
        let Route {
            host,
            path: _,
            port: _,
            tls,
            protocol: _,
            strips: _,
            timeout: _,
            // Its own tasks could send visitors to any host as well.
            redirect: _,
            auth,
            allow: _,
            compresses: _,
            error_page,
            is_in_maintenance: _,
            exemptions: _,
        } = route;
        // A longer path takes the traffic of a shorter one, and a host that of its wildcard. So a
        // pattern covers only unused hosts. A wildcard with `tls=dns` does not use the hosts below
        // it, because it provides their certificate.
        let pattern = format!("*.{}", host.split_once('.').unwrap_or_default().1);
        let is_unused = [host, &pattern].into_iter().all(|name| {
            self.state.routes_of_host(name).all(|(other, owner)| {
                self.deployer.owns(&owner.spec.labels) || (name != host && other.tls == Tls::Dns)
            })
        });
        let is_granted = (*host != pattern && self.deployer.has(&format!("route={host}")))
            || (is_unused && self.deployer.has(&format!("route={pattern}")));
        if !is_granted {
            self.refuse_without_grant("Labels", "route", host);
        }
        let certificate = match tls {
            Tls::Auto | Tls::Dns | Tls::Off => None,
            Tls::Secret(name) => Some(name),
        };
        for name in certificate.into_iter().chain(auth) {
            let stored = self.state.secret_by_name(name).map(|secret| &secret.spec);
            self.check_use("Labels", Kind::Secret, name, stored);
        }
        if let Some(name) = error_page {
            let stored = self.state.config_by_name(name).map(|config| &config.spec);
            self.check_use("Labels", Kind::Config, name, stored);
        }
    }

    /// A repository is named after its service, and a restore replaces volumes by their names.
    /// `shop_x_db` could also be the name of either in the stack `shop_x`.
    fn check_backup(&mut self, spec: &ServiceSpec, settings: BackupSettings) {
        let BackupSettings { every: _, keep: _, pause: _, is_in_place: _, omits_log: _, failover } =
            settings;
        let is_only_ours = |name: &str| {
            let suffix = self.suffix(name).map(|rest| rest.replace("{{.Task.Slot}}", ""));
            suffix.is_some_and(|rest| !rest.contains(['_', '{']))
                || Derived::of(name).is_some_and(|(stack, _)| stack == self.stack)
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
        if !self.is_own_service(service) {
            self.refuse("DependsOn", service, "a dependency outside of its stack");
        }
    }

    /// Whether a service belongs to the stack, or would if it existed.
    fn is_own_service(&self, service: &str) -> bool {
        match (self.state.service_by_name(service), self.stage) {
            (
                Some(stored),
                Stage::Request(_) | Stage::Stored | Stage::Planned | Stage::Restored,
            ) => self.is_own(&stored.spec.labels),
            (None, Stage::Request(_) | Stage::Stored | Stage::Planned | Stage::Restored) => {
                self.suffix(service).is_some()
            }
        }
    }

    pub(in crate::deployer) fn check_task(&mut self, task: &TaskSpec) {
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
        if let Some(ComposeOptions { privileged, host_pid, network_of, is_sidecar: _ }) = compose {
            self.require(!privileged, "Compose.Privileged", "privileged");
            self.require(!host_pid, "Compose.HostPid", "pid: host");
            if let Some(sidecar) = network_of.as_ref().filter(|name| !self.is_own_service(name)) {
                self.refuse("Compose.NetworkOf", sidecar, "a sidecar outside of its stack");
            }
        }
        self.check_container(container, task.rules());
        self.check_resources(resources);
        let is_placed = self.deployer.has(MANAGERS) || constraints.contains(&WORKERS_ONLY.into());
        let what = "managers: the grant managers would allow it";
        self.require(is_placed || !self.needs_limit_and_constraint(), "Placement", what);
        self.require(!networks.is_empty(), "Networks", "the default bridge of a node");
        networks.iter().for_each(|attachment| self.check_attachment(attachment, container));
        log_driver.iter().for_each(|driver| self.check_log_driver(driver));
    }

    fn check_log_driver(&mut self, driver: &LogDriver) {
        const FIELD: &str = "LogDriver";
        let LogDriver { name, options } = driver;
        // The driver syslog can open the sockets and the key files of the node.
        let is_local = ["json-file", "local", "none"].contains(&name.as_str());
        self.require(is_local, FIELD, "other drivers for logs than json-file, local and none");
        for key in options.keys().filter(|key| !LOG_OPTIONS.contains(&key.as_str())) {
            self.refuse(FIELD, key, &format!("the option {key} for logs"));
        }
        // The validation of the service reports invalid values.
        let files = driver.parse().ok().and_then(|settings| settings.files);
        let bytes = files.map_or(0, |files| files.size_max.saturating_mul(files.count_max.into()));
        let what = "more than 1 GiB of logs in a task: lower max-size or max-file";
        self.require(bytes <= LOG_BYTES_MAX, FIELD, what);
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
        if *nano_cpus > self.deployer.nano_cpus() {
            self.refuse_without_grant("Resources", "cpus", &types::cpus::decimal(*nano_cpus));
        }
        let mut require = |is_allowed, what: &str| self.require(is_allowed, "Resources", what);
        require(*pids <= PIDS_DEFAULT, &format!("more than {PIDS_DEFAULT} processes"));
        require(
            *generic == GenericResources::default(),
            "reservations of devices or generic resources",
        );
        let fits_limit = *limit_bytes == 0 || reserved_bytes <= limit_bytes;
        require(fits_limit, "a reservation above the memory limit");
        require(swap_bytes.is_none() && memory_swappiness.is_none(), "settings for swap");
        require(*cpu == CpuOptions::default(), "shares or sets of processors");
        require(*block_io == BlockIo::default(), "settings for block devices");
        let is_limited = *limit_bytes > 0 || !self.needs_limit_and_constraint();
        self.require(is_limited, "Resources", "a service without a memory limit");
    }

    fn check_attachment(&mut self, attachment: &NetworkAttachmentSpec, container: &ContainerSpec) {
        const FIELD: &str = "Networks";
        let NetworkAttachmentSpec { target, aliases, driver_options, addresses } = attachment;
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
            (
                Some(network),
                Stage::Request(_) | Stage::Stored | Stage::Planned | Stage::Restored,
            ) => self.is_own(&network.spec.labels),
            (None, Stage::Request(request)) => {
                request.networks.iter().any(|network| network.name == requested)
            }
            // Only a version that has been replaced can refer to a removed network.
            (None, Stage::Stored | Stage::Planned | Stage::Restored) => true,
        };
        if is_own {
            return;
        }
        let name = stored.map_or(&requested, |network| &network.spec.name);
        if self.deployer.has(&format!("network={name}")) {
            let is_allowed = aliases.is_empty() || !self.needs_additions();
            self.require(is_allowed, FIELD, "aliases on a shared network");
            // It could be one that others still expect to lead to their own service.
            self.require(addresses.is_empty(), FIELD, "a fixed address on a shared network");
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
