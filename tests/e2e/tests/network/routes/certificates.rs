//! Certificates of routes, from the ACME test server Pebble and from secrets.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use harness::authority::{Authority, self_signed};
use harness::{Signal, TIMEOUT, short_or_long, wait_ok};

use super::*;

const HOST: &str = "shop.example.com";

/// Waits until all three managers are ready and reachable, and returns the index of the leader.
fn wait_for_leader(lab: &Lab) -> usize {
    wait_ok("a leader with two followers", || {
        let list =
            lab.node(0).try_run("node ls --format {{.Hostname}}:{{.Status}}:{{.ManagerStatus}}")?;
        let leads = |node: &Node| list.contains(&format!("{}:Ready:Leader", node.name()));
        let leader = lab.nodes().iter().position(leads);
        anyhow::ensure!(list.matches("Ready:Reachable").count() == 2, list);
        leader.context(list)
    })
}

mod slow {
    use super::*;

    #[test]
    fn leader_killed_at_each_phase_leaves_one_certificate_on_all_nodes() {
        let Some(lab) = Authority::is_installed().then(|| swarm(3, 0)).flatten() else { return };
        let authority = Authority::start(&lab, &[], lab.node(0).address()).unwrap();
        // This command makes the swarm order its certificates from Pebble.
        lab.node(0).run(&authority.consent);
        lab.node(0).run(&format!("{CREATE} --name web {PLAIN_ROUTE} web:1"));
        // Pebble's paths for order, authorization, challenge, finalization and download.
        let phases = ["/order-plz", "/authZ/", "/chalZ/", "/finalize-order/", "/certZ/"];
        for (number, phase) in phases.map(|phase| format!("POST {phase}")).iter().enumerate() {
            let host = format!("{number}.example.com");
            let leader = lab.node(wait_for_leader(&lab));
            Authority::point(&lab, &host, lab.node(number % 3).address()).unwrap();
            let before = authority.count(phase);
            let start = Instant::now();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    leader
                        .finish(&format!("service update -d --route-add {host},port=8080 web"), "")
                });
                while authority.count(phase) == before {
                    assert!(start.elapsed() < TIMEOUT, "no {phase}");
                    std::thread::sleep(Duration::from_millis(1));
                }
                leader.stop_daemon(Signal::KILL).unwrap();
            });
            leader.start_daemon().unwrap();
            let site = Site::https(&host, &authority.root).unwrap();
            site.wait(&lab, 0..3).unwrap();
            println!("{phase}: {:?}", start.elapsed());
            let served = addresses(&lab)
                .into_iter()
                .map(|address| lab.outside(|| site.certificate(address)).unwrap());
            assert_eq!(served.collect::<BTreeSet<_>>().len(), 1, "one certificate: {phase}");
            assert_eq!(authority.issued(), number + 1, "one order per host: {phase}");
        }
        let manager = lab.node(wait_for_leader(&lab));
        Authority::point(&lab, HOST, manager.address()).unwrap();
        manager.run(&format!("{} --wait", deploy_command(&lab)));
        let states = manager.run("route ls --format {{.Service}}={{.Certificate}}");
        assert!(states.contains("shop_web:8080=valid"), "{states}");
    }
}

/// The command that deploys a stack with a route for [`HOST`].
fn deploy_command(lab: &Lab) -> String {
    let file = lab.dir().join("shop.yaml");
    let text = format!(
        "services: {{web: {{image: 'web:1', deploy: {{labels: {{swarm.route: '{HOST},port=8080'}}}}}}}}"
    );
    std::fs::write(&file, text).unwrap();
    format!("stack deploy --resolve-image never -c {} shop", file.display())
}

#[test]
fn certificate_follows_a_corrected_record_and_outlives_stack_and_swarm() {
    let Some(mut lab) = Authority::is_installed().then(|| swarm(1, 0)).flatten() else { return };
    // The DNS record first points to the wrong address, so the challenge fails.
    let authority = Authority::start(&lab, &[HOST], lab.outside_addresses()[0]).unwrap();
    let manager = lab.node(0);
    let dir = lab.dir().display().to_string();
    let deploy = deploy_command(&lab);
    manager.refuses(&deploy, "swarmctl update --acme");
    assert_eq!(authority.count("POST"), 0, "no request before the user's consent");
    manager.run(&authority.consent); // Makes the swarm order its certificates from Pebble.
    manager.wait_printed(&deploy.replace("deploy", "plan"), HOST);
    manager.wait_printed(&deploy, "plaintext");

    let http_status = || {
        lab.outside(|| Site::http(HOST).request(manager.address(), "GET /", &[])).unwrap().status
    };
    manager.refuses(&format!("{deploy} --wait"), "has no certificate");
    let history = manager.finish("stack history shop", "").errors;
    assert!(history.contains("has no certificate (failed"), "{history}");
    manager.wait_printed("route ls", "failed: ");
    manager.wait_printed("route ls", "Behind NAT");
    manager.wait_printed("doctor", "point its records to 10.0.0.1");
    manager.wait_printed("events --since 1h --until 0s", "service certificate");
    assert_eq!(http_status(), 503, "unavailable without a certificate");
    Authority::point(&lab, HOST, manager.address()).unwrap();
    manager.run(&format!("route retry {HOST}"));
    manager.run(&format!("{deploy} --wait"));
    // A deployment without changes still counts its services as running.
    let unchanged = manager.finish(&format!("{deploy} --wait"), "").errors;
    assert!(unchanged.contains(" services run") && !unchanged.contains("0 of "), "{unchanged}");
    let site = Site::https(HOST, &authority.root).unwrap();
    site.wait(&lab, [0]).unwrap();
    manager.wait_printed("route ls", "valid, renewal in");
    assert_eq!(http_status(), 308, "a redirect to HTTPS");

    // Neither a new deployment nor a restored backup orders another certificate.
    let requests = authority.count("POST");
    for _ in 0..short_or_long(2, 10) {
        manager.run("stack rm --wait shop");
        manager.run(&deploy);
        site.wait(&lab, [0]).unwrap();
    }
    std::fs::write(format!("{dir}/key"), "a long passphrase").unwrap();
    manager.run(&format!("backup --key-file {dir}/key {dir}/backup"));
    lab.node_mut(0).power_off();
    let restored = lab.add_node().unwrap();
    lab.node(restored).start_daemon().unwrap();
    lab.node(restored).run(&format!(
        "restore --advertise-addr {} --key-file {dir}/key {dir}/backup",
        lab.node(restored).address()
    ));
    let served = || lab.outside(|| site.certificate(lab.node(restored).address()));
    wait_ok("the certificate", served);
    assert_eq!((authority.count("POST"), authority.issued()), (requests, 1));
}

#[test]
fn own_key_stays_in_memory_and_a_flood_disturbs_nobody() {
    let Some(lab) = harness::has_package("openssl", "openssl").then(|| swarm(1, 1)).flatten()
    else {
        return;
    };
    let manager = lab.node(0);
    let dir = lab.dir().display();
    let [old, new] = ["old", "new"].map(|name| {
        Site::https(HOST, &self_signed(lab.dir(), name, "DNS:*.example.com").unwrap()).unwrap()
    });
    manager.run(&format!("secret create own {dir}/old.pem"));
    manager.run(&format!(
        "{CREATE} --name web {PLAIN_ROUTE} --route *.example.com,port=8080,tls=secret:own web:1"
    ));
    old.wait(&lab, [0]).unwrap();
    let tasks = manager.run("service ps -q web");
    manager.run(&format!("secret update own {dir}/new.pem"));
    manager.run(SERVE_ON_ALL_NODES);
    new.wait(&lab, 0..2).unwrap();

    let load = start_load(&lab, 2);
    // A flood of TLS handshakes must not fail requests, or make gossip lose a peer (`lost=1`).
    let floods: Vec<_> = (0..4)
        .map(|_| {
            let site = new.clone();
            let at = lab.node(1).address();
            lab.stay_outside(move || {
                (0..short_or_long(300, 5000)).try_for_each(|_| site.certificate(at).map(drop))
            })
        })
        .collect();
    floods.into_iter().for_each(|flood| flood.join().unwrap().unwrap());
    assert_eq!(load.stop().unwrap().lost, [""; 0]);
    assert!(lab.nodes().iter().all(|node| !node.log_tail(1000).contains("lost=1")));
    assert_eq!(manager.run("service ps -q web"), tasks);

    // If the daemon restarts without a manager, the proxy keeps the keys that it has.
    lab.nodes().iter().for_each(|node| node.stop_daemon(Signal::KILL).unwrap());
    lab.node(1).start_daemon().unwrap();
    new.wait(&lab, 0..2).unwrap();
    // No file of a node contains the private key: `grep` exits with 1 if nothing matches.
    let key = std::fs::read_to_string(format!("{dir}/new.key")).unwrap();
    let mut search = Command::new("grep");
    search.args(["-rlF", key.lines().nth(2).unwrap()]).args(lab.nodes().iter().map(Node::dir));
    assert_eq!(search.status().unwrap().code(), Some(1));
}
