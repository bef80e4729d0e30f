//! Trials, autoscaling and port changes of routed services. In a trial, a new version (*candidate*)
//! runs beside the *stable* one; these are the two *sides*. A visitor reaches the candidate if the
//! number in the cookie `swarm-trial` is below its share in percent. A *shadow* only gets copies of
//! requests. With `FAULT=error` the example service answers 500, and with `FAULT=hang` not at all.

use std::collections::BTreeSet;

use anyhow::ensure;
use harness::authority::Authority;
use harness::browser::Browser;
use harness::{short_or_long, wait_ok, wait_until};

use super::*;

const INSPECT: &str = "service inspect --pretty web";

#[test]
fn visitors_keep_their_side_on_all_nodes_and_never_see_a_shadow() {
    let Some(lab) = swarm(1, 2) else { return };
    let manager = lab.node(0);
    let site = Site::http("service");
    let nodes = addresses(&lab);
    manager.run(SERVE_ON_ALL_NODES);
    manager.run(&format!("{CREATE} --name web {PLAIN_ROUTE} --update-match header:X-Beta=1 web:1"));
    let is_new = |node: usize, header: &str| {
        lab.outside(|| site.get(nodes[node % nodes.len()], "/", &[header]))
            .unwrap()
            .contains("version 2")
    };
    let wait_new =
        |header| wait_until(header, || Ok((0..nodes.len()).all(|node| is_new(node, header))));

    let load = start_load(&lab, nodes.len());
    // The second shadow replaces the first.
    for version in [3, 2] {
        manager.run(&format!(
            "service update -q --env-add VERSION={version} --update-steps shadow-50%,0% web"
        ));
        let tasks = manager.run("service ps --filter desired-state=running web");
        let candidate_row = tasks.lines().find(|line| line.contains("candidate")).unwrap();
        let (task_id, _) = candidate_row.split_once(' ').unwrap();
        // The log of the shadow must show the copied requests.
        manager.wait_printed(&format!("service logs --tail 1 {task_id}"), "GET /whoami");
    }
    // At the next step, 0 %, only requests with the header reach the candidate.
    manager.run("service promote web");
    wait_new("X-Beta: 1");
    manager.run("service rollback web");
    assert_eq!(load.versions(), ["1".to_owned()].into());
    assert_no_loss(load);

    manager.run("service update -q --env-add VERSION=2 --update-steps 10%,50% web");
    // The cookies 9 and, later, 49 have the highest numbers below the shares.
    wait_new("Cookie: swarm-trial=9");
    let visitors: Vec<_> = (0..short_or_long(300, 1000))
        .map(|number| {
            let response =
                lab.outside(|| site.request(nodes[number % nodes.len()], "GET /", &[])).unwrap();
            let mut parts = response.head.split([' ', ';']);
            let cookie = parts.find(|part| part.starts_with("swarm-trial=")).unwrap();
            (number, format!("Cookie: {cookie}"), response.text().contains("version 2"))
        })
        .collect();
    // Each visitor returns through the next node, and stays on the same side.
    for (number, cookie, was_new) in &visitors {
        assert_eq!(is_new(number + 1, cookie), *was_new, "{cookie}");
    }
    manager.run("service promote web");
    wait_new("Cookie: swarm-trial=49");
    // As the share grows, visitors move from the stable side to the candidate, but never back.
    let was_and_is_new: BTreeSet<_> = visitors
        .iter()
        .map(|(number, cookie, was_new)| (*was_new, is_new(number + 2, cookie)))
        .collect();
    assert_eq!(was_and_is_new, [(false, false), (false, true), (true, true)].into());
}

#[test]
fn only_errors_above_the_stable_rate_roll_back() {
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(0);
    let proxies = [SocketAddr::new(manager.address(), 80)];
    manager
        .run(&format!("{CREATE} --name web {PLAIN_ROUTE} --update-failure-action rollback web:1"));
    let trial = "service update -d --update-steps 50%:1s --update-max-error-rate 2%";
    manager.run(&format!("{trial} --env-add FAULT=error web"));
    manager.wait_printed(INSPECT, "waiting for 100 requests");
    let load = Load::start(&lab, &proxies);
    manager.wait_printed(INSPECT, "rollback_completed");
    manager.wait_printed(INSPECT, "errors in 100.0%");

    // A candidate that fails no more often than the stable version completes its trial.
    manager.run("service update -q --env-add FAULT=error web");
    manager.run(&format!("{trial} --env-add VERSION=2 web"));
    manager.wait_printed(INSPECT, "update completed");
    assert!(manager.run(INSPECT).contains("VERSION=2"));
    load.stop().unwrap();
}

#[test]
fn late_failures_of_a_withdrawn_shadow_do_not_count_against_the_next_trial() {
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(0);
    manager.run(&format!(
        "{CREATE} --name web {PLAIN_ROUTE} --stop-grace-period 3s --update-max-error-rate 2% web:1"
    ));
    manager.run("service update -q --env-add FAULT=hang --update-steps shadow-100% web");
    let load = start_load(&lab, 1);
    wait_for_100_responses(&load);
    load.stop().unwrap();
    // The hanging copies fail when the shadow stops. Only the stable task and the candidate remain.
    manager.run("service update -q --env-add FAULT=error --update-steps 50% web");
    wait_until("the end of the shadow", || Ok(manager.pids_of("web")?.len() == 2));
    for _ in 0..100 {
        let response = lab.outside(|| {
            Site::http("service").request(manager.address(), "GET /", &["Cookie: swarm-trial=0"])
        });
        assert_eq!(response.unwrap().status, 500);
    }
    manager.wait_printed(INSPECT, "of 100 requests"); // No hanging copy was counted.
}

#[test]
fn replicas_follow_the_requests() {
    let Some(lab) = swarm(1, 1) else { return };
    let manager = lab.node(0);
    manager.run(SERVE_ON_ALL_NODES);
    manager.run(&format!(
        "{CREATE} --name web {PLAIN_ROUTE} --autoscale max=3,rps=5,cooldown=0s web:1"
    ));
    let load = start_load(&lab, 2);
    manager.wait_printed("route ls", "3/3"); // Three of three replicas.
    assert_no_loss(load);
    manager.wait_printed("route ls", "1/1");
}

#[test]
fn chromium_uses_http2_and_keeps_its_websocket_and_side() {
    if !Authority::is_installed() || !Browser::is_installed() {
        return;
    }
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(0);
    let hosts = ["web.example.com", "chat.example.com"];
    let authority = Authority::start(&lab, &hosts, manager.address()).unwrap();
    manager.run(&authority.consent); // This makes the swarm order its certificates there.
    for (name, host) in ["web", "chat"].into_iter().zip(hosts) {
        manager.run(&format!("{CREATE} --name {name} --route {host},port=8080 web:1"));
        Site::https(host, &authority.root).unwrap().wait(&lab, [0]).unwrap();
    }
    let browser = Browser::start(&lab, Some(&authority.root)).unwrap();
    let evaluate = |expression: &str| browser.evaluate(expression).unwrap();
    browser.open("http://web.example.com/").unwrap();
    assert!(browser.text().unwrap().contains("version 1"));
    assert_eq!(evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol"), "h2");

    evaluate(
        "new Promise(done => (chat = new WebSocket('wss://chat.example.com')).onopen = () => done())",
    );
    manager.run("service update -q --env-add VERSION=2 web");
    manager.run("service update -q --env-add VERSION=3 --update-steps 50% web");
    let echo =
        "new Promise(done => { chat.onmessage = event => done(event.data); chat.send('open') })";
    assert_eq!(evaluate(echo), "open");

    let visit = "fetch('/', {cache: 'no-store'}).then(response => response.text())";
    // The browser drops its cookie until it gets this version, and then keeps that side.
    for version in ["version 3", "version 2"] {
        let page = wait_ok(version, || {
            browser.devtools("Network.clearBrowserCookies", &serde_json::json!({}))?;
            let page = evaluate(visit).to_string();
            ensure!(page.contains(version), page);
            Ok(page)
        });
        // With a random side for each request, twelve equal pages would be very unlikely.
        for _ in 0..12 {
            assert_eq!(evaluate(visit).to_string(), page);
        }
    }
}

#[test]
fn update_that_changes_the_port_of_a_route_loses_no_request() {
    let Some(lab) = swarm(1, 0) else { return };
    let manager = lab.node(0);
    manager.run(&format!(
        "{CREATE} --name web {PLAIN_ROUTE} --no-healthcheck --update-order start-first \
         --update-failure-action rollback --update-listen-timeout 2s --rollback-monitor 0s web:1"
    ));
    let load = start_load(&lab, 1);
    let route = "--route-add service,port=8081,tls=off";
    // Changing only the port of the program, or only that of the route, is rolled back.
    for change in ["--env-add PORT=8081", route] {
        let error = manager.try_run(&format!("service update {change} web")).unwrap_err();
        assert!(error.to_string().contains("rolled back"), "{error}");
    }
    assert!(manager.run("service ps --no-trunc web").contains("listens on port 8081/tcp after 2s"));
    let new_port = "--env-add PORT=8081 --env-add START_SECONDS=1 --update-listen-timeout 1m";
    manager.run(&format!("service update -q {new_port} {route} web"));
    wait_for_100_responses(&load);
    assert_no_loss(load);
}
