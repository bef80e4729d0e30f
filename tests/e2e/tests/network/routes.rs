//! Routes as clients see them, while services, daemons and nodes change.

mod certificates;
mod options;
mod slow;
mod trials;

use std::io::Write as _;
use std::net::{IpAddr, SocketAddr, TcpListener};

use harness::calls::{Conversation, is_refused};
use harness::load::Load;
use harness::site::Site;
use harness::{Lab, Node, Probe, Programs, Signal, swarm, wait_until};

const MANAGER: usize = 0;

/// The start of a command that creates a service whose updates take no longer than necessary.
const CREATE: &str = "service create -q --update-order start-first --update-monitor 0s \
    --rollback-monitor 0s --update-parallelism 0 --no-resolve-image";

/// A route without TLS for the host `service`, which [`Load`] and [`Conversation`] request.
const PLAIN_ROUTE: &str = "--route service,port=8080,tls=off";

/// The command that makes all nodes serve the routes, each with its own proxy.
const SERVE_ON_ALL_NODES: &str = "update --route-constraint node.platform.os==linux";

fn addresses(lab: &Lab) -> Vec<IpAddr> {
    lab.nodes().iter().map(Node::address).collect()
}

/// Waits until the first `node_count` nodes serve the plain route, and keeps sending them requests.
fn start_load(lab: &Lab, node_count: usize) -> Load {
    Site::http("service").wait(lab, 0..node_count).unwrap();
    let proxies: Vec<_> =
        addresses(lab)[..node_count].iter().map(|address| SocketAddr::new(*address, 80)).collect();
    Load::start(lab, &proxies)
}

fn wait_for_100_responses(load: &Load) {
    let before = load.responses();
    wait_until("responses", || Ok(load.responses() > before + 100));
}

fn assert_no_loss(load: Load) {
    let lost = load.stop().unwrap().lost;
    assert!(lost.is_empty(), "{lost:#?}");
}

/// Copies the programs, and appends bytes to the proxy so that it counts as another release.
fn next_release(lab: &Lab) -> Programs {
    let swarmd = &lab.programs().swarmd;
    for name in ["swarmd", "swarm-datapath", "swarm-proxy"] {
        std::fs::copy(swarmd.with_file_name(name), lab.dir().join(name)).unwrap();
    }
    let path = lab.dir().join("swarm-proxy");
    std::fs::File::options().append(true).open(path).unwrap().write_all(b"next").unwrap();
    Programs { swarmd: lab.dir().join("swarmd"), ..lab.programs().clone() }
}

#[test]
fn failing_route_is_known_to_every_manager_and_to_the_next_leader() {
    let Some(lab) = swarm(3, 0) else { return };
    let leader = lab.node(lab.leader());
    let follower = lab.node((lab.leader() + 1) % 3);
    leader.run(&format!("{CREATE} --name web {PLAIN_ROUTE} web:1"));
    Site::http("service").wait(&lab, 0..3).unwrap();
    leader.run("service scale -d web=0");
    let is_reported = || {
        let overview = follower.finish("overview", "").output;
        overview.contains("error: web: ")
            && overview.contains("503, because the service is scaled to 0")
    };
    let relayed = ["X-Forwarded-For: 192.0.2.7"];
    wait_until("the finding", || {
        lab.outside(|| Site::http("service").request(follower.address(), "GET /?a", &relayed))?;
        Ok(is_reported())
    });
    let [balancer, _ipv6] = lab.outside_addresses();
    follower
        .wait_printed("overview", &format!("swarmctl update --route-trusted-proxy {balancer}`"));
    let failed = follower.run("route logs --failed service");
    assert!(failed.contains(" GET / 503 ") && !failed.contains(" GET / 200 "), "{failed}");
    // No further request is needed, because the node of the proxy remembers the failures.
    leader.stop_daemon(Signal::KILL).unwrap();
    wait_until("another leader", || Ok(follower.leader()? != leader.name()));
    wait_until("the finding of the next leader", || Ok(is_reported()));
    follower.wait_printed("doctor", "web: error: requests: ");
}

#[test]
fn update_drain_restart_upgrade_and_lost_node_fail_no_request() {
    let Some(mut lab) = swarm(1, 2) else { return };
    let upgraded_programs = next_release(&lab);
    lab.node(MANAGER).run(SERVE_ON_ALL_NODES);
    lab.node(MANAGER).run(&format!("{CREATE} --name web --replicas 3 {PLAIN_ROUTE} web:1"));
    // The third node gets no requests, because it is unplugged at the end.
    let load = start_load(&lab, 2);
    lab.node(MANAGER).run("service update -q --env-add VERSION=2 web");
    lab.node(MANAGER).run("node update --availability drain n2");
    wait_until("the drain", || Ok(lab.node(1).pids_of("web")?.is_empty()));

    // The proxy survives a restart of the daemon, and is replaced only by an upgrade.
    let proxy_pids = |lab: &Lab| lab.node(MANAGER).pids_of("swarm-proxy").unwrap();
    let old_proxy_pids = proxy_pids(&lab);
    lab.node(MANAGER).stop_daemon(Signal::KILL).unwrap();
    wait_for_100_responses(&load);
    lab.node(MANAGER).start_daemon().unwrap();
    lab.node(MANAGER).wait_printed("route ls", "3/3"); // The column TASKS.
    assert_eq!(proxy_pids(&lab), old_proxy_pids);

    lab.node_mut(MANAGER).install(upgraded_programs);
    lab.node(MANAGER).stop_daemon(Signal::TERM).unwrap();
    lab.node(MANAGER).start_daemon().unwrap();
    wait_until("the end of the old proxy", || Ok(!proxy_pids(&lab).contains(&old_proxy_pids[0])));
    wait_for_100_responses(&load);

    let tasks = Probe::of_service(&lab, MANAGER, "web", 3).unwrap();
    assert!(tasks.iter().any(|task| task.node == 2), "the unplugged node must have a task");
    lab.node(2).unplug().unwrap();
    lab.node(MANAGER).wait_printed("node ls", "Down");
    wait_for_100_responses(&load);
    assert_no_loss(load);
}

/// The proxies of all nodes connect from the same address. The test limits each to the same eight
/// source ports, and the task must still distinguish their connections.
#[test]
fn proxies_with_equal_source_ports_reach_one_task() {
    let Some(lab) = swarm(1, 2) else { return };
    lab.node(MANAGER).run(SERVE_ON_ALL_NODES);
    lab.node(MANAGER).run(&format!("{CREATE} --name web {PLAIN_ROUTE} web:1"));
    Site::http("service").wait(&lab, 0..3).unwrap();
    let mut clients = vec![];
    for node in lab.nodes() {
        let port_range_file = "/proc/sys/net/ipv4/ip_local_port_range";
        node.inside(|| Ok(std::fs::write(port_range_file, "20000 20007")?)).unwrap();
        for _source_port in 20000..=20007 {
            let mut client =
                lab.outside(|| Conversation::with((node.address(), 80).into())).unwrap();
            // The request of 2 s keeps its source port in use, and a proxy must not retry a POST.
            client.send("POST /slow/2000", "close", b"not repeated").unwrap();
            clients.push(client);
        }
    }
    for mut client in clients {
        assert!(client.response().unwrap().starts_with("hello"));
    }
}

#[test]
fn proxy_runs_only_for_routes_and_keeps_services_apart() {
    let Some(lab) = swarm(1, 1) else { return };
    let manager = lab.node(MANAGER);
    let site = Site::http("service");
    // The proxy starts with the first route, and reports a port that is in use.
    let port_blocker = manager.inside(|| Ok(TcpListener::bind("0.0.0.0:80")?)).unwrap();
    assert!(manager.pids_of("swarm-proxy").unwrap().is_empty());
    manager.run(&format!("{CREATE} --name web --env NAME=web {PLAIN_ROUTE} web:1"));
    for command in ["route ls", "doctor"] {
        manager.wait_printed(command, "port 80/tcp is in use by");
    }
    drop(port_blocker);
    site.wait(&lab, [0]).unwrap();
    assert!(lab.node(1).pids_of("swarm-proxy").unwrap().is_empty(), "a worker has no proxy");

    let path_route = "--route service/api,port=8080,tls=off,strip";
    manager.run(&format!("{CREATE} --name api --mode global --env NAME=api {path_route} web:1"));
    let get = |path| lab.outside(|| site.get(manager.address_v6(), path, &[]));
    wait_until("the path", || Ok(get("/api/whoami")?.contains("host=api")));
    let whoami = get("/whoami").unwrap();
    // 192.168.255.254 is the default address from which proxies connect to tasks.
    assert!(whoami.contains("host=web") && whoami.contains("client=192.168.255.254"), "{whoami}");

    // The node reaches a task on the ingress network, but the tasks of another service do not.
    let web = Probe::of_service(&lab, MANAGER, "web", 1).unwrap().remove(0);
    let ingress = manager.ctl_json(&["network", "inspect", "ingress"]).unwrap();
    let subnet = ingress[0]["IPAM"]["Config"][0]["Subnet"].as_str().unwrap();
    let web_address = SocketAddr::new(web.address_in(subnet).unwrap(), 8080);
    manager.inside(|| Conversation::with(web_address)).unwrap();
    for api in Probe::of_service(&lab, MANAGER, "api", 2).unwrap() {
        assert!(api.connect(web_address).is_err(), "{api:?}");
    }

    // A change of routes restarts no task.
    manager.run("service update -q --route-add other,port=8080,tls=off --route-rm service web");
    Site::http("other").wait(&lab, [0]).unwrap();
    assert_eq!(Probe::of_service(&lab, MANAGER, "web", 1).unwrap()[0].task, web.task);
    // The update warns that no node satisfies the constraint.
    manager.wait_printed("update --route-constraint node.labels.edge==true", "no route is served");
    manager.run("node update --label-add edge=true n1");
    manager.wait_printed("info", "node.labels.edge==true");
    Site::http("other").wait(&lab, [0]).unwrap();
    manager.run("service rm web api");
    wait_until("the end of the proxy", || {
        Ok(manager.pids_of("swarm-proxy")?.is_empty()
            && lab.outside(|| is_refused((manager.address(), 80).into()))?)
    });
}
