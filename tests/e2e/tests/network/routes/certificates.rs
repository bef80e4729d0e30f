//! Certificates of routes, from the ACME test server Pebble and from secrets.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use harness::authority::{Authority, self_signed};
use harness::{Signal, TIMEOUT, short_or_long, wait_ok};

use super::*;

const HOST: &str = "shop.example.com";

/// A swarm of this many managers, or `None` if it or Pebble is unavailable.
fn swarm_for_pebble(managers: usize) -> Option<Lab> {
    if Authority::is_installed() { swarm(managers, 0) } else { None }
}

/// Waits until all three managers are ready and reachable, and returns the index of the leader.
fn wait_for_leader(lab: &Lab) -> usize {
    wait_ok("a leader with two followers", || {
        let list =
            lab.node(0).try_run("node ls --format {{.Hostname}}:{{.Status}}:{{.ManagerStatus}}")?;
        anyhow::ensure!(list.matches("Ready:Reachable").count() == 2, list);
        let leads = |node: &Node| list.contains(&format!("{}:Ready:Leader", node.name()));
        let leader = lab.nodes().iter().position(leads);
        leader.context(list)
    })
}

/// Writes the file of a stack with a route for [`HOST`], and returns the command that deploys it.
fn deploy_command(lab: &Lab) -> String {
    let file = lab.dir().join("shop.yaml");
    let text = format!(
        "services: {{web: {{image: 'web:1', deploy: {{labels: {{swarm.route: '{HOST},port=8080'}}}}}}}}"
    );
    std::fs::write(&file, text).unwrap();
    format!("stack deploy --resolve-image never -c {} shop", file.display())
}

mod slow {
    use super::*;

    #[test]
    fn leader_killed_at_each_phase_leaves_one_certificate_on_all_nodes() {
        let Some(lab) = swarm_for_pebble(3) else { return };
        let authority = Authority::start(&lab, &[], lab.node(0).address()).unwrap();
        // This command makes the swarm order its certificates from Pebble.
        lab.node(0).run(&authority.consent);
        lab.node(0).run(&format!("{CREATE} --name web {PLAIN_ROUTE} web:1"));
        // Pebble's paths for order, authorization, challenge, finalization and download.
        let phases = ["/order-plz", "/authZ/", "/chalZ/", "/finalize-order/", "/certZ/"];
        for (number, path) in phases.into_iter().enumerate() {
            let phase = &format!("POST {path}");
            let host = format!("{number}.example.com");
            let leader = lab.node(wait_for_leader(&lab));
            // The DNS record of the host points to each node in turn.
            Authority::point(&lab, &host, lab.node(number % 3).address()).unwrap();
            let before = authority.count(phase);
            let start = Instant::now();
            let add_route = format!("service update -d --route-add {host},port=8080 web");
            std::thread::scope(|scope| {
                // The command may fail with its leader. A phase is short, so the poll is fast.
                scope.spawn(|| leader.finish(&add_route, ""));
                while authority.count(phase) == before {
                    assert!(start.elapsed() < TIMEOUT, "no {phase}");
                    std::thread::sleep(Duration::from_millis(1));
                }
                leader.stop_daemon(Signal::KILL).unwrap();
            });
            leader.start_daemon().unwrap();
            let site = Site::https(&host, &authority.root).unwrap();
            site.wait(&lab, 0..3).unwrap();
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

#[test]
fn certificate_follows_a_corrected_record_and_outlives_stack_and_swarm() {
    let Some(mut lab) = swarm_for_pebble(1) else { return };
    // The DNS record first points to the wrong address, so the challenge fails.
    let authority = Authority::start(&lab, &[HOST], lab.outside_addresses()[0]).unwrap();
    let manager = lab.node(0);
    let dir = lab.dir().display().to_string();
    let deploy = deploy_command(&lab);
    manager.refuses(&deploy, "swarmctl update --acme");
    assert_eq!(authority.count("POST"), 0, "no request before the user's consent");
    manager.run(&authority.consent); // Makes the swarm order its certificates from Pebble.
    manager.wait_printed(&deploy.replacen("deploy", "plan", 1), HOST);
    let deployed = manager.finish(&deploy, "");
    assert!(deployed.code == 0 && !deployed.errors.contains("plaintext"), "{deployed:?}");

    let http_status = || {
        lab.outside(|| Site::http(HOST).request(manager.address(), "GET /", &[])).unwrap().status
    };
    manager.refuses(&format!("{deploy} --wait"), "has no certificate");
    let history = manager.finish("stack history shop", "").errors;
    assert!(history.contains("has no certificate (failed"), "{history}");
    manager.wait_printed("route ls", "failed: ");
    manager.wait_printed("route ls", "Behind NAT");
    manager.wait_printed("doctor", &format!("point its records to {}", manager.address()));
    manager.wait_printed("events --since 1h --until 0s", "service certificate");
    assert_eq!(http_status(), 503, "unavailable without a certificate");
    Authority::point(&lab, HOST, manager.address()).unwrap();
    manager.run(&format!("route retry {HOST}"));
    manager.run(&format!("{deploy} --wait"));
    // A deployment without changes still prints "1 of 1 services run", and not "0 of 1".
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
    let address = lab.node(restored).address();
    lab.node(restored)
        .run(&format!("restore --advertise-addr {address} --key-file {dir}/key {dir}/backup"));
    wait_ok("the certificate", || lab.outside(|| site.certificate(address)));
    assert_eq!((authority.count("POST"), authority.issued()), (requests, 1));
}

#[test]
fn own_key_stays_in_memory_and_a_flood_disturbs_nobody() {
    if !harness::has_package("openssl", "openssl") {
        return;
    }
    let Some(lab) = swarm(1, 1) else { return };
    let manager = lab.node(0);
    let dir = lab.dir().display();
    let [old_site, new_site] = ["old", "new"].map(|name| {
        Site::https(HOST, &self_signed(lab.dir(), name, "DNS:*.example.com").unwrap()).unwrap()
    });
    manager.run(&format!("secret create own {dir}/old.pem"));
    manager.run(&format!(
        "{CREATE} --name web {PLAIN_ROUTE} --route *.example.com,port=8080,tls=secret:own web:1"
    ));
    old_site.wait(&lab, [0]).unwrap();
    let tasks = manager.run("service ps -q web");
    manager.run(&format!("secret update own {dir}/new.pem"));
    manager.run(SERVE_ON_ALL_NODES);
    new_site.wait(&lab, 0..2).unwrap();

    let load = start_load(&lab, 2);
    // A flood of TLS handshakes must not fail requests, or make gossip lose a peer (`lost=1`).
    let floods: Vec<_> = (0..4)
        .map(|_| {
            let site = new_site.clone();
            let worker_address = lab.node(1).address();
            lab.stay_outside(move || {
                (0..short_or_long(300, 5000))
                    .try_for_each(|_| site.certificate(worker_address).map(drop))
            })
        })
        .collect();
    floods.into_iter().for_each(|flood| flood.join().unwrap().unwrap());
    assert_no_loss(load);
    assert!(lab.nodes().iter().all(|node| !node.log_tail(usize::MAX).contains("lost=1")));
    assert_eq!(manager.run("service ps -q web"), tasks);

    // If the daemon restarts without a manager, the proxy keeps the keys that it has.
    lab.nodes().iter().for_each(|node| node.stop_daemon(Signal::KILL).unwrap());
    lab.node(1).start_daemon().unwrap();
    new_site.wait(&lab, 0..2).unwrap();
    // No file has this Base64 line from the middle of the key: `grep` exits with 1 without a match.
    let key = std::fs::read_to_string(format!("{dir}/new.key")).unwrap();
    let mut search = Command::new("grep");
    search.args(["-rlF", key.lines().nth(2).unwrap()]).args(lab.nodes().iter().map(Node::dir));
    assert_eq!(search.status().unwrap().code(), Some(1));
}
