//! Each field that a deployer cannot use is refused on every path, without a write.

use std::time::Duration;

use types::container_spec::{AppArmorMode, Device, SeccompMode, Ulimit};
use types::dependency::Dependency;
use types::network::{AddressPool, NetworkDriver, PublishedPort};
use types::secret::{ConfigReference, Driver};
use types::{ConfigId, LogDriver};

use super::*;
use crate::testing::file_target;

/// A change of the stack `shop`, a part of its refusal, and the grant that allows it, if any.
type Case = (fn(&mut StackSpec), &'static str, &'static str);

fn one_label(key: &str) -> Labels {
    [(key.to_owned(), "shop_x".to_owned())].into()
}

fn publish(spec: &mut StackSpec, published_port: u16) -> &mut PublishedPort {
    let ports = &mut spec.services[0].endpoint.ports;
    ports.push(PublishedPort { target_port: 80, published_port, ..PublishedPort::default() });
    &mut ports[0]
}

fn mount<'a>(spec: &'a mut StackSpec, source: &str) -> &'a mut Mount {
    container(spec).mounts = vec![volume(source)];
    &mut container(spec).mounts[0]
}

const CONTAINER: &[Case] = &[
    (|spec| container(spec).capability_add = ["NET_ADMIN".into()].into(), "CAP_NET_ADMIN", ""),
    (|spec| container(spec).capability_add = ["ALL".into()].into(), "capability ALL", ""),
    (|spec| container(spec).privileges.seccomp.mode = SeccompMode::Unconfined, "security", ""),
    (|spec| container(spec).privileges.apparmor.mode = AppArmorMode::Disabled, "security", ""),
    (|spec| container(spec).privileges.selinux.disable = true, "security", ""),
    (|spec| container(spec).privileges.writable_cgroups = true, "security", ""),
    (|spec| container(spec).oom_score_adj = -1, "oom_score_adj", ""),
    (|spec| container(spec).stop_grace_period = Some(Duration::from_mins(11)), "10 minutes", ""),
    (|spec| container(spec).stop_delay = Some(Duration::from_mins(11)), "10 minutes", ""),
    (
        |spec| container(spec).sysctls = [("net.ipv4.ip_forward".into(), "1".into())].into(),
        "sysctl",
        "",
    ),
    (
        |spec| container(spec).ulimits = vec![Ulimit { name: "memlock".into(), soft: 1, hard: 1 }],
        "memlock",
        "",
    ),
    (|spec| container(spec).device_cgroup_rules = vec!["b 8:* rwm".into()], "devices", ""),
    (
        |spec| {
            container(spec).devices =
                vec![Device { path_on_host: "/dev/sda".into(), ..Device::default() }]
        },
        "devices",
        "",
    ),
    (
        |spec| container(spec).labels = one_label("traefik.enable"),
        "label=traefik.enable",
        "label=traefik.",
    ),
    (|spec| container(spec).labels = one_label(STACK_LABEL), "label of another stack", ""),
    (|spec| mount(spec, "/etc").kind = MountKind::Bind, "bind mounts", ""),
    (|spec| mount(spec, "web:1").kind = MountKind::Image, "mounts of images", ""),
    (|spec| mount(spec, "shop_a").volume.driver_config.name = "nfs".into(), "with a driver", ""),
    (
        |spec| mount(spec, "shop_a").volume.driver_config.options = one_label("device"),
        "driver_opts",
        "",
    ),
    (|spec| mount(spec, "shop_a").volume.labels = one_label("other"), "label=other", "label=other"),
    (|spec| mount(spec, "data").read_only = true, "does not start with shop_", ""),
    (|spec| mount(spec, "{{.Service.Name}}").read_only = true, "does not start with shop_", ""),
    (
        |spec| {
            container(spec).configs = vec![ConfigReference {
                config_id: ConfigId::MIN,
                config_name: "shop_x_site".into(),
                version: 0,
                target: file_target("site"),
            }];
        },
        "secret=shop_x_site",
        "secret=shop_x_site",
    ),
];

const SERVICE: &[Case] = &[
    (|spec| task(spec).resources.limits.pids = 20_000, "processes", ""),
    (|spec| task(spec).resources.reservations.nano_cpus = 2_000_000_000, "cpus=2", "cpus=2"),
    (|spec| task(spec).resources.swap_bytes = Some(-1), "swap", ""),
    (|spec| task(spec).resources.memory_swappiness = Some(0), "swap", ""),
    (|spec| task(spec).resources.cpu.shares = 2048, "processors", ""),
    (|spec| task(spec).resources.block_io.weight = 1000, "block devices", ""),
    (
        |spec| {
            task(spec).log_driver = Some(LogDriver { name: "syslog".into(), options: [].into() })
        },
        "logs",
        "",
    ),
    (|spec| task(spec).networks.clear(), "default bridge", ""),
    (
        |spec| {
            task(spec).networks =
                vec![NetworkAttachmentSpec { target: "host".into(), ..Default::default() }]
        },
        "network host",
        "",
    ),
    (|spec| task(spec).networks[0].driver_options = one_label("mtu"), "driver_opts", ""),
    (
        |spec| task(spec).networks.push(attachment("shop_x_default")),
        "network=shop_x_default",
        "network=shop_x_default",
    ),
    (|spec| publish(spec, 8443).target_port = 80, "port=8443", "port=8443"),
    (|spec| publish(spec, 0).host_ip = Some([127, 0, 0, 1].into()), "one address", ""),
    (|spec| publish(spec, 0).interface = "eth0".into(), "one address", ""),
    (|spec| set_label(spec, "traefik.enable", "true"), "label=traefik.enable", "label=traefik."),
    (
        |spec| set_label(spec, "swarm.route", "a.test,port=80,tls=off"),
        "route=a.test",
        "route=*.test",
    ),
    (
        |spec| set_label(spec, "swarm.route", "confidential.preview.test/a,port=80,tls=off"),
        "route=confidential",
        "route=confidential.preview.test",
    ),
    (
        |spec| set_label(spec, "swarm.route", "b.preview.test,port=80,tls=secret:cert"),
        "secret=cert",
        "",
    ),
    (
        |spec| {
            spec.services[0].name = "shop_x_db".to_owned();
            set_label(spec, "swarm.backup", "every=1h");
        },
        "backups of a service with _",
        "",
    ),
    (
        |spec| {
            mount(spec, "shop_x_data");
            set_label(spec, "swarm.backup", "every=1h,failover=5m");
        },
        "failover for a volume with _",
        "",
    ),
    (
        |spec| {
            spec.services[0].depends_on =
                vec![Dependency { service: "shop_x_web".into(), ..Dependency::default() }]
        },
        "dependency outside",
        "",
    ),
];

const OBJECTS: &[Case] = &[
    (|spec| spec.networks[0].labels = one_label("other"), "label=other", "label=other"),
    (|spec| spec.networks[0].driver = NetworkDriver::Macvlan, "overlay", ""),
    (
        |spec| {
            spec.networks[0].options = one_label("com.docker.network.driver.overlay.vxlanid_list")
        },
        "driver_opts",
        "",
    ),
    (|spec| spec.networks[0].ingress = true, "ingress", ""),
    (|spec| spec.networks[0].config_only = true, "configuration", ""),
    (|spec| spec.networks[0].config_from = Some("lan".into()), "configuration", ""),
    (
        |spec| {
            let subnet = "10.0.0.0/8".parse().unwrap();
            spec.networks[0].pools =
                vec![AddressPool { subnet, range: None, gateway: None, aux: [].into() }];
        },
        "ipam",
        "",
    ),
    (
        |spec| {
            spec.configs[0].spec.driver = Some(Driver { name: "vault".into(), options: [].into() })
        },
        "driver",
        "",
    ),
];

/// An operator may use any name in a stack, so these are only refused in requests.
const NAMES: &[Case] = &[
    (|spec| spec.services[0].name = "web".to_owned(), "start with shop_", ""),
    (|spec| spec.configs[0].spec.name = "shopping".to_owned(), "start with shop_", ""),
    (|spec| spec.networks[0].name = "default".to_owned(), "start with shop_", ""),
    (|spec| mount(spec, "shop_x_data").read_only = true, "volume shop_x_data", ""),
    (|spec| mount(spec, "shop_{{\"x\"}}_data").read_only = true, "placeholders", ""),
];

/// Small requests that would use up the memory of a daemon, or the ports of the swarm.
const SIZES: &[Case] = &[
    (|spec| task(spec).resources.reservations.memory_bytes = 1 << 30, "above the memory limit", ""),
    (
        |spec| {
            let reference = |number| types::secret::ConfigReference {
                config_id: types::ConfigId::MIN,
                config_name: "shop_site".to_owned(),
                version: 0,
                target: types::secret::ReferenceTarget::Env(format!("A{number}")),
            };
            container(spec).configs = (0..51).map(reference).collect();
        },
        "more than 50 secrets and configs",
        "",
    ),
    (
        |spec| set_label(spec, "swarm.backup-command", &"x".repeat(64 << 10)),
        "a label with more than",
        "",
    ),
    (
        |spec| {
            let port = |target_port| PublishedPort { target_port, ..PublishedPort::default() };
            spec.services[0].endpoint.ports = (1..=1000).map(port).collect();
        },
        "1000 published ports",
        "",
    ),
];

fn changed(change: fn(&mut StackSpec)) -> StackSpec {
    let mut spec = stack("shop");
    change(&mut spec);
    spec
}

#[tokio::test]
async fn deployments_and_plans_are_refused_unless_a_grant_allows_them() {
    for (change, expected, grant) in [CONTAINER, SERVICE, OBJECTS, NAMES, SIZES].concat() {
        let fixture = swarm().await;
        let api = deployer(&fixture, "route=*.preview.test");
        let version = api.state_version();
        for dry_run in [false, true] {
            let request = DeployStack { spec: changed(change), dry_run, ..DeployStack::default() };
            assert_refused(api.deploy_stack(request).await, expected);
        }
        assert_eq!(api.state_version(), version, "{expected}");
        if !grant.is_empty() {
            deploy(&deployer(&fixture, grant), changed(change)).await.unwrap();
        }
    }
}

#[tokio::test]
async fn what_an_operator_has_added_closes_the_stack_and_its_history() {
    let mut deployed_count = 0;
    for (change, expected, _grant) in [CONTAINER, SERVICE].concat() {
        let fixture = swarm().await;
        // Some cases are invalid even for an operator.
        if deploy(&fixture.api, changed(change)).await.is_err() {
            continue;
        }
        deployed_count += 1;
        let api = deployer(&fixture, "route=*.preview.test");
        let waits = false;
        assert_refused(deploy(&api, stack("shop")).await, "only an operator can change stack");
        for service in api.state().services() {
            assert_refused(api.run_job(&service.spec.name).await, "only an operator can change");
        }
        assert_refused(api.remove_stack("shop", waits).await, expected);

        deploy(&fixture.api, stack("shop")).await.unwrap();
        let version = api.state_version();
        let rollback = api.roll_back_stack("shop", Some(1), NO_DRY_RUN).await;
        // No rollback restores a removed route, so it needs no grant.
        if changed(change).services.iter().any(types::ServiceSpec::has_routes) {
            assert!(api.state().routes().next().is_none(), "{expected}");
            continue;
        }
        assert_refused(rollback, expected);
        assert_eq!(api.state_version(), version, "{expected}");
    }
    assert!(deployed_count > 30, "{deployed_count}");
}

#[tokio::test]
async fn route_uses_only_own_or_granted_files() {
    let fixture = swarm().await;
    let name = "staff";
    let users = fixture.api.seal_key().seal(name.as_bytes(), b"anna:pw".to_vec().into()).unwrap();
    let secret = ContentSpec { name: name.to_owned(), ..ContentSpec::default() };
    fixture.api.create_secret(secret, Some(users)).await.unwrap();
    let routed = |options: &str| {
        let mut spec = stack("shop");
        set_label(&mut spec, "swarm.route", &format!("a.test,tls=off,{options}"));
        spec
    };
    let api = deployer(&fixture, "route=a.test");
    assert_refused(deploy(&api, routed("auth=secret:staff")).await, "secret=staff");
    assert_refused(
        deploy(&api, routed("error-page=config:shop_x_site")).await,
        "secret=shop_x_site",
    );
    let own = "allow=::1,compress,maintenance,error-page=config:shop_site";
    deploy(&api, routed(own)).await.unwrap();
    let granted = deployer(&fixture, "route=a.test secret=staff");
    deploy(&granted, routed("auth=secret:staff")).await.unwrap();
}

#[tokio::test]
async fn hostname_cannot_take_a_name_on_a_shared_network() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "network=shop_x_default");
    for hostname in ["db", "shop_x_web", "{{\"db\"}}"] {
        let mut spec = stack("shop");
        container(&mut spec).hostname = hostname.into();
        task(&mut spec).networks.push(attachment("shop_x_default"));
        assert_refused(deploy(&api, spec).await, "hostname on a shared network");
    }
}

#[tokio::test]
async fn pattern_takes_no_traffic_from_the_wildcard_route_of_others() {
    let fixture = swarm().await;
    let mut other = stack("shop_y");
    set_label(&mut other, "swarm.route", "*.preview.test,port=80,tls=off");
    deploy(&fixture.api, other).await.unwrap();
    let api = deployer(&fixture, "route=*.preview.test");
    for name in ["a.preview.test", "*.preview.test/login"] {
        let mut spec = stack("shop");
        set_label(&mut spec, "swarm.route", &format!("{name},port=80,tls=off"));
        assert_refused(deploy(&api, spec).await, "a deployer cannot use route");
    }
}
