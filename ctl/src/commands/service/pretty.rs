//! Human-friendly format of a service for `service inspect --pretty`.

use std::collections::BTreeMap;
use std::fmt::Display;

use ctl_client::output;
use ctl_client::output::format::json;
use ctl_client::output::human::{self, go_duration};
use itertools::Itertools as _;
use serde::Serialize;
use types::container_spec::{Mount, Privileges, SeccompMode, SelinuxContext};
use types::network::Affinity;
use types::resources::{GenericResources, Resources};
use types::service::ServiceMode;
use types::update::{UpdateConfig, UpdateStatus};
use types::{ContainerSpec, Schedule, Service, TaskSpec, Timestamp};

const NANOS_PER_CPU: u64 = 1_000_000_000;

pub(super) type NetworkNames = BTreeMap<String, String>;

pub(super) fn pretty(service: &Service, networks: &NetworkNames, now: Timestamp) -> String {
    let network_name = |id: String| networks.get(&id).cloned().unwrap_or(id);
    let mut page = Page { text: String::new() };
    let spec = &service.spec;
    page.line(format_args!("ID:\t\t{}", service.id));
    page.line(format_args!("Name:\t\t{}", spec.name));
    if !spec.labels.is_empty() {
        page.line("Labels:");
        for (key, value) in &spec.labels {
            page.line(format_args!(" {key}={value}"));
        }
    }
    page.mode(spec.mode);
    if let Some(schedule) = &spec.schedule {
        page.schedule(schedule);
    }
    if let Some(status) = &service.update_status {
        page.update_status(status, now);
    }
    page.trial(service);
    page.autoscale(service, now);
    page.rebalancing(service, now);
    page.placement(&spec.task);
    page.update_config("UpdateConfig", &spec.update_config);
    page.update_config("RollbackConfig", &spec.rollback_config);
    page.container(&spec.task.container);
    page.resources(&spec.task);
    if let Some(driver) = &spec.task.log_driver {
        page.line("Log Driver:");
        page.line(format_args!(" Name:\t\t{}", driver.name));
        for (key, value) in &driver.options {
            page.line(format_args!(" {key}:\t{value}"));
        }
    }
    if !spec.task.networks.is_empty() {
        let targets = spec.task.networks.iter().map(|network| network.target.to_string());
        let names = joined(targets.map(network_name));
        page.line(format_args!("Networks:\t{names}"));
    }
    page.endpoint(service, network_name);
    page.text
}

/// The text under construction. Each method except `line` appends one section.
struct Page {
    text: String,
}

impl Page {
    fn line(&mut self, line: impl Display) {
        output::push_line(&mut self.text, line);
    }

    fn mode(&mut self, mode: ServiceMode) {
        match mode {
            ServiceMode::Replicated { replicas } => {
                self.line("Service Mode:\tReplicated");
                self.line(format_args!(" Replicas:\t{replicas}"));
            }
            ServiceMode::Global {} => self.line("Service Mode:\tGlobal"),
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                self.line("Service Mode:\tReplicatedJob");
                self.line(format_args!(" Concurrent:\t{max_concurrent}"));
                self.line(format_args!(" Completions:\t{total_completions}"));
            }
            ServiceMode::GlobalJob {} => self.line("Service Mode:\tGlobalJob"),
        }
    }

    fn schedule(&mut self, schedule: &Schedule) {
        let zone = if schedule.timezone.is_empty() { "UTC" } else { schedule.timezone.as_str() };
        self.line(format_args!("Schedule:\t{} ({zone})", schedule.expression));
        self.line(format_args!(" Overlap:\t{}", json_name(schedule.overlap)));
        self.line(format_args!(" Window:\t{}", go_duration(schedule.window)));
    }

    fn update_status(&mut self, status: &UpdateStatus, now: Timestamp) {
        self.line("UpdateStatus:");
        self.line(format_args!(" State:\t\t{}", json_name(status.state)));
        if status.started_at.is_set() {
            self.line(format_args!(" Started:\t{}", human::ago(now, status.started_at)));
        }
        if status.completed_at.is_set() {
            self.line(format_args!(" Completed:\t{}", human::ago(now, status.completed_at)));
        }
        self.line(format_args!(" Message:\t{}", status.message));
    }

    fn trial(&mut self, service: &Service) {
        if let Some(position) = service.trial_position() {
            self.line(format_args!("Trial:\t\t{position}"));
            self.line(format_args!(" Stable:\t{}", service.stable_spec().task.container.image));
            self.line(format_args!(" Candidate:\t{}", service.spec.task.container.image));
        }
    }

    fn autoscale(&mut self, service: &Service, now: Timestamp) {
        if let Some((settings, scaling)) = service.spec.autoscale().zip(service.scaling.as_ref()) {
            let targets =
                [(settings.nano_cpus, "CPUs"), (settings.nano_rps, "requests per second")];
            // Both targets are in billionths, which `decimal` formats. A target of 0 is not set.
            let goal = targets
                .iter()
                .filter(|(nanos, _)| *nanos > 0)
                .map(|(nanos, unit)| format!("{} {unit}", types::cpus::decimal(*nanos)))
                .join(" and ");
            let range = format!("{} to {}", settings.min, settings.max);
            self.line(format_args!("Autoscale:\t{range}, {goal} per task"));
            self.line(format_args!(" Cooldown:\t{}", go_duration(settings.cooldown)));
            self.line(format_args!(" Scaled:\t{}", human::ago(now, scaling.since)));
            self.line(format_args!(" Reason:\t{}", scaling.reason));
            if !scaling.problem.is_empty() {
                self.line(format_args!(" Problem:\t{}", scaling.problem));
            }
        }
    }

    fn rebalancing(&mut self, service: &Service, now: Timestamp) {
        let rebalancing = &service.rebalancing;
        if rebalancing.is_active() {
            self.line("Rebalancing:\tin progress");
        } else if now < rebalancing.rests_until {
            self.line(format_args!("Rebalancing:\tresting, because {}", rebalancing.error));
        }
    }

    fn endpoint(&mut self, service: &Service, network_name: impl Fn(String) -> String) {
        self.line(format_args!("Endpoint Mode:\t{}", json_name(service.spec.endpoint.mode)));
        if service.spec.endpoint.affinity == Affinity::SourceIp {
            self.line("Affinity:\tsource-ip");
        }
        for vip in &service.endpoint.virtual_ips {
            let network = network_name(vip.network.to_string());
            self.line(format_args!(" Virtual IP:\t{} on {network}", vip.address));
        }
        for kept in &service.endpoint.kept_addresses {
            let network = network_name(kept.network.to_string());
            let slot = kept.node.map_or_else(|| kept.slot.to_string(), |node| node.to_string());
            for address in &kept.addresses {
                self.line(format_args!(" Address:\t{address} on {network}, kept by slot {slot}"));
            }
        }
        if !service.endpoint.ports.is_empty() {
            self.line("Ports:");
        }
        for port in &service.endpoint.ports {
            self.line(format_args!(" PublishedPort = {}", port.published_port));
            self.line(format_args!("  Protocol = {}", port.protocol));
            self.line(format_args!("  TargetPort = {}", port.target_port));
            self.line(format_args!("  PublishMode = {}", json_name(port.mode)));
        }
    }

    fn placement(&mut self, task: &TaskSpec) {
        let placement = &task.placement;
        self.line("Placement:");
        if !placement.constraints.is_empty() {
            self.line(format_args!(" Constraints:\t[{}]", joined(&placement.constraints)));
        }
        if !placement.preferences.is_empty() {
            let spreads = placement.preferences.iter().map(|label| format!("spread={label}"));
            self.line(format_args!(" Preferences:\t[{}]", joined(spreads)));
        }
        if placement.max_replicas != 0 {
            self.line(format_args!(" Max Replicas Per Node:\t{}", placement.max_replicas));
        }
    }

    fn update_config(&mut self, title: &str, config: &UpdateConfig) {
        self.line(format_args!("{title}:"));
        self.line(format_args!(" Parallelism:\t{}", config.parallelism));
        if !config.delay.is_zero() {
            self.line(format_args!(" Delay:\t\t{}", go_duration(config.delay)));
        }
        self.line(format_args!(" On failure:\t{}", json_name(config.failure_action)));
        self.line(format_args!(" Monitoring Period: {}", go_duration(config.monitor)));
        self.line(format_args!(" Max failure ratio: {}", config.max_failure_ratio));
        self.line(format_args!(" Update order:      {}", json_name(config.order)));
    }

    fn privileges(&mut self, privileges: &Privileges) {
        match privileges.seccomp.mode {
            SeccompMode::Default => {}
            SeccompMode::Unconfined => self.line(" Seccomp:\tunconfined"),
            SeccompMode::Custom => self.line(" Seccomp:\tcustom"),
        }
        if privileges.selinux != SelinuxContext::default() {
            let selinux = &privileges.selinux;
            // The label is shown as `user:role:type:level`, with `*` for each part that is not set.
            let parts = [&selinux.user, &selinux.role, &selinux.kind, &selinux.level]
                .map(|part| if part.is_empty() { "*" } else { part });
            let text = if selinux.disable { "disabled".to_owned() } else { parts.join(":") };
            self.line(format_args!(" SELinux:\t{text}"));
        }
    }

    fn container(&mut self, container: &ContainerSpec) {
        self.line("ContainerSpec:");
        self.line(format_args!(" Image:\t\t{}", container.image));
        let texts = [
            ("Command", joined(&container.command)),
            ("Args", joined(&container.args)),
            ("Env", joined(&container.env)),
            ("Groups", joined(&container.groups)),
            ("CapAdd", joined(&container.capability_add)),
            ("CapDrop", joined(&container.capability_drop)),
            ("DNSSearch", joined(&container.dns.search)),
            ("DNSOptions", joined(&container.dns.options)),
            ("Hostname", container.hostname.clone()),
            ("Dir", container.dir.to_string()),
            ("User", container.user.clone()),
            ("StopSignal", container.stop_signal.to_string()),
        ];
        for (title, text) in texts {
            if !text.is_empty() {
                self.line(format_args!(" {title}:\t\t{text}"));
            }
        }
        let switches = [
            ("ReadOnly", container.read_only),
            ("Init", container.init),
            ("TTY", container.tty),
            ("NoNewPrivileges", container.privileges.no_new_privileges),
        ];
        for (title, _) in switches.iter().filter(|(_, is_set)| *is_set) {
            self.line(format_args!(" {title}:\ttrue"));
        }
        self.privileges(&container.privileges);
        for device in &container.devices {
            self.line(format_args!(" Device:\t{}", device.path_on_host));
        }
        for (name, value) in &container.sysctls {
            self.line(format_args!(" Sysctl:\t{name}={value}"));
        }
        for server in &container.dns.nameservers {
            self.line(format_args!(" DNS:\t\t{server}"));
        }
        for host in &container.hosts {
            self.line(format_args!(" Host:\t\t{host}"));
        }
        for ulimit in &container.ulimits {
            self.line(format_args!(" Ulimit:\t{}={}:{}", ulimit.name, ulimit.soft, ulimit.hard));
        }
        if !container.mounts.is_empty() {
            self.line("Mounts:");
            container.mounts.iter().for_each(|mount| self.mount(mount));
        }
    }

    fn mount(&mut self, mount: &Mount) {
        self.line(format_args!(" Target:\t{}", mount.target));
        if !mount.source.is_empty() {
            self.line(format_args!("  Source:\t{}", mount.source));
        }
        self.line(format_args!("  ReadOnly:\t{}", mount.read_only));
        self.line(format_args!("  Type:\t\t{}", mount.kind));
    }

    fn resources(&mut self, task: &TaskSpec) {
        let limits = &task.resources.limits;
        let limit_amounts = Resources {
            nano_cpus: limits.nano_cpus,
            memory_bytes: limits.memory_bytes,
            ..Resources::default()
        };
        self.line("Resources:");
        self.amounts("Reservations", &task.resources.reservations, None);
        self.amounts("Limits", &limit_amounts, (limits.pids != 0).then_some(limits.pids));
        let bandwidth = types::bandwidth::Bandwidth::of(&task.container.labels).unwrap_or_default();
        for (title, rate) in [("Receives", bandwidth.receive), ("Sends", bandwidth.send)] {
            if rate > 0 {
                self.line(format_args!(" {title}:\t{rate} bytes per second at most"));
            }
        }
    }

    /// Adds a section with the amounts that are set. `pids` is the limit on processes.
    fn amounts(&mut self, title: &str, amounts: &Resources, pids: Option<u64>) {
        if *amounts == Resources::default() && pids.is_none() {
            return;
        }
        self.line(format_args!(" {title}:"));
        if amounts.nano_cpus != 0 {
            self.line(format_args!("  CPU:\t\t{}", exact_cpus(amounts.nano_cpus)));
        }
        if amounts.memory_bytes != 0 {
            self.line(format_args!("  Memory:\t{}", human::memory(amounts.memory_bytes)));
        }
        let GenericResources(generic) = &amounts.generic;
        for (kind, amount) in generic {
            self.line(format_args!("  {kind}:\t\t{amount}"));
        }
        if let Some(pids) = pids {
            self.line(format_args!("  PIDs:\t\t{pids}"));
        }
    }
}

/// Billionths of a CPU as a decimal number. Unlike `types::cpus::decimal`, this does not round.
fn exact_cpus(nano_cpus: u64) -> String {
    let text = format!("{}.{:09}", nano_cpus / NANOS_PER_CPU, nano_cpus % NANOS_PER_CPU);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn joined(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().join(" ")
}

/// The name of a variant without fields, as `service inspect` shows it in JSON.
fn json_name(variant: impl Serialize) -> String {
    json(variant).as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::network::{NetworkAttachmentSpec, NetworkTarget};
    use types::update::UpdateState;
    use types::{LogDriver, NetworkId, ServiceId, ServiceSpec};

    use super::*;

    const DEFAULT_UPDATE_CONFIG: &str = " Parallelism:\t1
 On failure:\tpause
 Monitoring Period: 5s
 Max failure ratio: 0
 Update order:      stop-first
";

    #[test]
    fn page_matches_docker() {
        let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
        spec.labels.insert("owner".into(), "ops".into());
        let task = Arc::make_mut(&mut spec.task);
        task.container.image = "web:1".into();
        task.container.env = vec!["A=1".into(), "B=2".into()];
        task.placement.constraints = vec!["node.role==worker".into()];
        task.resources.limits.memory_bytes = 64 << 20;
        task.resources.reservations.nano_cpus = 250_000_000;
        task.log_driver = Some(LogDriver {
            name: "local".into(),
            options: [("max-size".into(), "1m".into())].into(),
        });
        task.container.mounts =
            vec![Mount { source: "/a".into(), target: "/b".into(), ..Mount::default() }];
        let service = Service {
            update_status: Some(UpdateStatus {
                state: UpdateState::Completed,
                started_at: Timestamp::from_secs(100),
                completed_at: Timestamp::from_secs(120),
                message: "update completed".into(),
                cause: None,
            }),
            ..Service::new(ServiceId::from_number(1), spec)
        };
        let expected = format!(
            "\
ID:\t\t0000000000000000000000001
Name:\t\tweb
Labels:
 owner=ops
Service Mode:\tReplicated
 Replicas:\t1
UpdateStatus:
 State:\t\tcompleted
 Started:\tAbout a minute ago
 Completed:\t45 seconds ago
 Message:\tupdate completed
Placement:
 Constraints:\t[node.role==worker]
UpdateConfig:
{DEFAULT_UPDATE_CONFIG}RollbackConfig:
{DEFAULT_UPDATE_CONFIG}ContainerSpec:
 Image:\t\tweb:1
 Env:\t\tA=1 B=2
Mounts:
 Target:\t/b
  Source:\t/a
  ReadOnly:\tfalse
  Type:\t\tbind
Resources:
 Reservations:
  CPU:\t\t0.25
 Limits:
  Memory:\t64MiB
Log Driver:
 Name:\t\tlocal
 max-size:\t1m
Endpoint Mode:\tvip
"
        );
        let page = pretty(&service, &NetworkNames::new(), Timestamp::from_secs(165));
        assert_eq!(page, expected);
    }

    #[test]
    fn networks_are_shown_by_name() {
        let id = NetworkId::from_number(7);
        let mut spec = ServiceSpec::default();
        Arc::make_mut(&mut spec.task).networks = vec![NetworkAttachmentSpec {
            target: NetworkTarget::Id(id),
            ..NetworkAttachmentSpec::default()
        }];
        let service = Service::new(ServiceId::from_number(1), spec);
        let names = [(id.to_string(), "back".to_owned())].into();
        let page = pretty(&service, &names, Timestamp::from_secs(1));
        assert!(page.contains("Networks:\tback\n"), "{page}");
    }
}
