//! Tasks without a network namespace of their own: in that of a sidecar, or of their node.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use harness::image::{ImageRecipe, WEB_PORT};
use harness::site::Site;
use harness::{Lab, Probe, Signal, wait_until};
use rustix::process::{Pid, kill_process};

const ROUTE: &str = "labels: {swarm.route: 'service,port=8080,tls=off'}";
const QUICKLY: &str = "update_config: {monitor: 0s}, rollback_config: {monitor: 0s}, \
                       restart_policy: {delay: 100ms}";

fn deploy(lab: &Lab, services: &str) {
    let file = lab.dir().join("compose.yaml");
    std::fs::write(&file, format!("services:\n{services}")).unwrap();
    lab.node(0).run(&format!("deploy -d --yes --resolve-image never -f {} shop", file.display()));
}

/// Waits for a running task of a service other than `old`.
fn next_task(lab: &Lab, service: &str, old: Option<&Probe>) -> Probe {
    harness::wait_ok("the next task", || {
        let found = Probe::of_running(lab, 0, service, 1)?.map_err(anyhow::Error::msg)?.remove(0);
        anyhow::ensure!(old.is_none_or(|old| old.task != found.task), "the old task still runs");
        Ok(found)
    })
}

fn listen_outside(lab: &Lab) -> (TcpListener, SocketAddr) {
    let listener = lab.outside(|| Ok(TcpListener::bind((lab.outside_addresses()[0], 0))?)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

#[test]
fn no_packet_bypasses_a_sidecar_that_starts_stops_or_crashes() {
    let Some(lab) = harness::swarm(1, 1) else { return };
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let (leaks, target) = listen_outside(&lab);
    let (greetings, greeted) = listen_outside(&lab);
    let busybox = ImageRecipe::busybox().program.display();
    let connect =
        |to: SocketAddr| format!("{busybox} nc -w 1 {} {} -e {busybox} true", to.ip(), to.port());
    // The tunnel is a route that swallows the packets. As with a real one, the sidecar runs for a
    // while before and after it. Its greeting shows that packets would otherwise arrive.
    let tunnel = |verb: &str| format!("{busybox} ip route {verb} unreachable {}", target.ip());
    let pause = format!("{busybox} usleep 300000");
    let vpn = format!(
        "{}; {pause}; {} && echo >/up; trap '{}; {pause}; exit' TERM; {busybox} sleep 1000 & wait",
        connect(greeted),
        tunnel("add"),
        tunnel("del"),
    );
    let sender =
        format!("trap exit TERM; while :; do {}; {busybox} usleep 20000; done", connect(target));
    let services = |version: u32| {
        format!(
            "  vpn:
    image: busybox:1
    command: [{busybox}, sh, -c, {vpn:?}]
    environment: [V={version}]
    cap_add: [NET_ADMIN]
    healthcheck: {{test: [CMD, {busybox}, test, -e, /up], interval: 100ms, start_period: 1m}}
    deploy: {{{QUICKLY}}}
  sender:
    image: busybox:1
    command: [{busybox}, sh, -c, {sender:?}]
    network_mode: service:vpn
    deploy: {{update_config: {{monitor: 0s}}, restart_policy: {{condition: on-failure, delay: 100ms}}}}
  web:
    image: web:1
    network_mode: service:vpn
    deploy: {{{QUICKLY}, {ROUTE}, placement: {{constraints: [node.role==worker]}}}}
"
        )
    };
    let wait_working = |old: Option<&Probe>| {
        let vpn = next_task(&lab, "shop_vpn", old);
        let namespace = |probe: &Probe| std::fs::read_link(format!("/proc/{}/ns/net", probe.pid));
        wait_until("the guests to join the sidecar", || {
            let [sender, web] = ["shop_sender", "shop_web"].map(|name| next_task(&lab, name, None));
            Ok(namespace(&sender)? == namespace(&vpn)? && namespace(&web)? == namespace(&vpn)?)
        });
        Site::http("service").wait(&lab, 0..1).unwrap();
        greetings.accept().expect("the sidecar reaches the outside without its tunnel");
        assert_eq!(
            leaks.accept().map(drop).map_err(|error| error.kind()),
            Err(ErrorKind::WouldBlock)
        );
        vpn
    };
    deploy(&lab, &services(1));
    let first = wait_working(None);
    assert_eq!(first.node, 1, "the sidecar goes to the node that suits its guests");
    let local = SocketAddr::from(([127, 0, 0, 1], WEB_PORT));
    assert_eq!(first.whoami(local).unwrap()["host"], first.hostname());
    lab.node(0).refuses("service scale shop_vpn=2", "use 1 replica");
    lab.node(0).refuses("service update --publish-add 81:80 shop_web", "publish");

    deploy(&lab, &services(2));
    let updated = wait_working(Some(&first));

    // Without a daemon, the guests end with the sidecar too.
    let guests = ["shop_sender", "shop_web"].map(|name| next_task(&lab, name, None));
    let worker = lab.node(1);
    worker.stop_daemon(Signal::KILL).unwrap();
    kill_process(Pid::from_raw(updated.pid.cast_signed()).unwrap(), Signal::KILL).unwrap();
    let exists = |guest: &Probe| Path::new(&format!("/proc/{}", guest.pid)).exists();
    wait_until("the guests to end", || Ok(!guests.iter().any(exists)));
    worker.start_daemon().unwrap();
    wait_working(Some(&updated));
}

#[test]
fn route_leads_to_the_node_of_a_task_on_the_network_host() {
    let Some(lab) = harness::swarm(1, 1) else { return };
    for role in ["worker", "manager"] {
        let settings =
            format!("{QUICKLY}, {ROUTE}, placement: {{constraints: [node.role=={role}]}}");
        deploy(
            &lab,
            &format!("  web: {{image: 'web:1', network_mode: host, deploy: {{{settings}}}}}"),
        );
        let node = usize::from(role == "worker");
        wait_until("the task", || Ok(next_task(&lab, "shop_web", None).node == node));
        Site::http("service").wait(&lab, 0..1).unwrap();
    }
}
