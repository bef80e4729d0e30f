//! Trials under load, also while leaders are killed. In a trial, a new version (the *candidate*)
//! runs beside the *stable* one.

use std::path::Path;
use std::time::{Duration, Instant};

use harness::applications::{Packages, download};
use harness::load::Load;
use harness::{Lab, Signal, wait_until};

use super::*;

/// How long a stopping task waits for a node whose daemon is away. After that, the node may send
/// clients to a task that has ended.
const ABSENCE_MAX: Duration = Duration::from_secs(5);

#[test]
fn trials_divide_connections_and_lose_no_request() {
    let Some(lab) = swarm(1, 2) else { return };
    let manager = lab.node(0);
    manager.run("network create -d overlay back");
    manager.run(&format!("{CREATE_WEB} --replicas 3 --network back web:1"));
    let clients = Probe::of_service(&lab, 0, "web", 3).unwrap();
    // A failed query counts as no address, so that the waits try again.
    let resolve =
        |name: &str| BTreeSet::from_iter(clients[0].addresses_of(name).unwrap_or_default());
    wait_until("the names", || Ok(resolve("tasks.web").len() == 3));
    let stable = running_task_ids(&lab, "web");
    let stable_addresses = resolve("tasks.web");
    wait_share(&lab, 0);

    let load = Load::start(&lab, &published_addresses(&lab));
    // At 0 %, a candidate is reachable only as `next.web`, and clients keep seeing version 1.
    for version in [2, 3] {
        manager.run(&format!("service update --env-add VERSION={version} --update-steps 0% web"));
        wait_until("the name of the candidate", || {
            let Some(address) = resolve("next.web").pop_first() else { return Ok(false) };
            let answer = clients[0].whoami(SocketAddr::new(address, PORT))?;
            Ok(answer["version"] == version.to_string())
        });
        assert_eq!(resolve("tasks.web"), stable_addresses);
    }
    manager.refuses("service update --network-rm back web", "need all their networks");
    manager.run("service rollback web");
    wait_share(&lab, 0);
    assert_eq!(load.versions(), ["1".to_owned()].into());

    // Blue-green: the names switch at once, and a rollback returns to the same stable tasks.
    manager.run("service update --env-add VERSION=2 --update-steps 0%,100% web");
    manager.run("service promote web");
    wait_share(&lab, 100);
    wait_until("the switch of the names", || Ok(resolve("tasks.web") == resolve("next.web")));
    manager.run("service rollback web");
    wait_share(&lab, 0);
    assert_eq!(running_task_ids(&lab, "web"), stable);
    assert_no_loss(load);
    // Without the load, the exact shares of a canary can be counted.
    check_canary(&lab, &clients);
}

/// Kills the daemon of the leader, and restarts it two seconds after another manager leads.
fn replace_leader(lab: &Lab, leader: usize) {
    lab.node(leader).stop_daemon(Signal::KILL).unwrap();
    let other = lab.node((leader + 1) % lab.nodes().len());
    wait_until("a write", || Ok(other.try_run("node update --label-add a=b n1").is_ok()));
    // The outage is longer than the time for which a stopping task continues to serve.
    std::thread::sleep(Duration::from_secs(2));
    lab.node(leader).start_daemon().unwrap();
    lab.wait_nodes_ready(lab.nodes().len());
}

#[test]
fn nginx_loses_no_request_if_the_leader_is_killed_at_each_step() {
    // With the default timing of Raft, the election leaves the daemon enough time to return.
    let Some(mut lab) = harness::lab_with(&["--raft-heartbeat=100"]) else { return };
    lab.form_swarm(3, 0).unwrap();
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let Some(packages) = download(cache, |debian| Packages::download(debian, &["nginx"])) else {
        return;
    };
    let (_name, archive) = packages.write_images(lab.dir()).unwrap().remove(0);
    for node in lab.nodes() {
        node.run(&format!("image load -i {}", archive.display()));
    }
    for version in [1, 2] {
        // Keep-alive is off: nginx closes idle connections without notice, and unlike a browser,
        // the test client does not retry such a request.
        let text = format!(
            "server {{ listen 8080; keepalive_timeout 0; location / {{ \
             return 200 'host=$hostname version={version} client=$remote_addr'; }} }}"
        );
        let file = lab.dir().join("site.conf");
        std::fs::write(&file, text).unwrap();
        lab.node(0).run(&format!("config create v{version} {}", file.display()));
    }
    let target_option = "target=/etc/nginx/conf.d/default.conf";
    lab.node(0)
        .run(&format!("{CREATE_WEB} --replicas 3 --config source=v1,{target_option} nginx:1"));
    wait_share(&lab, 0);
    let load = Load::start(&lab, &published_addresses(&lab));
    // Each row updates from the config `old` to `new`, promotes, and runs the final command.
    // `shares` are the percentages of version 2 after each of these three commands.
    for (old, new, steps, final_command, shares) in [
        (1, 2, "5%,50%", "rollback", [5, 50, 0]),
        (1, 2, "0%,100%", "rollback", [0, 100, 0]),
        (1, 2, "5%,50%", "promote", [5, 50, 100]),
        (2, 1, "0%,100%", "promote", [100, 0, 0]),
    ] {
        let stable = running_task_ids(&lab, "web");
        let update = format!(
            "update --config-rm v{old} --config-add source=v{new},{target_option} \
             --update-steps {steps}"
        );
        for (command, share) in [&update, "promote", final_command].into_iter().zip(shares) {
            let leader = lab.leader();
            let start = Instant::now();
            lab.node(0).run(&format!("service {command} --detach web"));
            replace_leader(&lab, leader);
            let absence = start.elapsed();
            wait_until(command, || {
                let inspect = "service inspect --format {{.UpdateStatus.Message}} web";
                let message = lab.node(0).try_run(inspect)?;
                // A trial that waits at a step tells the user to run `service promote web`.
                Ok(message.trim().ends_with("promote web`") || message.contains("completed"))
            });
            wait_share(&lab, share);
            if absence > ABSENCE_MAX {
                println!("{command}: the daemon took {absence:?} to return");
                load.excuse(published_addresses(&lab)[leader], start + ABSENCE_MAX);
            }
        }
        let kept = running_task_ids(&lab, "web").intersection(&stable).count();
        assert_eq!(kept, if final_command == "rollback" { 3 } else { 0 });
    }
    assert_no_loss(load);
}
