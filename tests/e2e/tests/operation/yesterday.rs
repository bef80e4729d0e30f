//! The logs of removed tasks and the past usage, which remain after an incident.

use std::fmt::Write as _;
use std::path::PathBuf;

use harness::browser::Browser;
use harness::cgroup::{Controller, has_controllers};
use harness::dashboard::Dashboard;
use harness::image::ImageRecipe;
use harness::{Lab, Node, wait_until};

use super::dashboard::{audit_page, chromium, start_shop};
use super::laptop::Laptop;

/// Each task of this service prints a line with `word`.
fn compose(service: &str, word: &str, replicas: u32) -> String {
    format!(
        "services:
  {service}:
    image: busybox:1
    command: /bin/busybox sh -c 'echo {word}; exec /bin/busybox sleep 1000000'
    stop_signal: SIGKILL
    deploy: {{replicas: {replicas}, update_config: {{monitor: 0s}}}}
"
    )
}

fn kept_logs(node: &Node) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(node.state_dir().join("worker/kept-logs"));
    let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).collect()
}

#[test]
fn logs_outlive_tasks_and_reboots_and_stay_with_their_service() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(mut lab) = harness::lab().filter(|_| harness::has_containers()) else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let [first, second] = ["shop", "blog"].map(|stack| {
        Laptop::of_deployer(&lab, stack, &format!("--stack {stack} --allow image=busybox"))
    });
    let deploy = |laptop: &Laptop, file: String| {
        laptop.write("compose.yaml", &file);
        laptop.run("stack deploy --wait -q --resolve-image never");
    };
    let since = "service logs --since 1h shop_x_web";
    deploy(&first, compose("x_web", "first-words", 1));
    lab.node(0).wait_output("service logs shop_x_web", "first-words");
    let old_id = lab.node(0).run("service inspect -f {{.ID}} shop_x_web");
    deploy(&first, compose("x_web", "first-words", 0));
    wait_until("the removal", || Ok(lab.node(0).tasks("shop_x_web")?.is_empty()));
    wait_until("the kept log", || Ok(kept_logs(lab.node(1)).len() == 1));
    let line = first.run(since);
    assert!(line.starts_with("shop_x_web.1.") && line.ends_with("@n2 | first-words\n"), "{line}");
    assert_eq!(first.run("service logs shop_x_web"), "");
    assert!(first.run("version").contains("Server:"));

    first.run("stack rm --wait shop");
    // A service outside of the stack gets the same name.
    let create = "service create --name shop_x_web --constraint node.role==worker \
                  --update-monitor 0s busybox:1 /bin/busybox sh -c";
    let script = "echo second-words; exec /bin/busybox sleep 1000000";
    lab.node(0).ctl(&[harness::words(create), vec![script]].concat()).unwrap();
    lab.node(0).wait_output(since, "second-words");
    assert!(!lab.node(0).run(since).contains("first-words"));
    first.refuses(since, "not found");
    let by_old_id = format!("service logs --since 1h {}", old_id.trim());
    second.refuses(&by_old_id, "not found");
    assert!(lab.node(0).run(&by_old_id).contains("first-words"));

    lab.node_mut(1).power_off();
    lab.node(0).wait_output("node ls", "Down");
    let without_node = lab.node(0).finish(&by_old_id, "");
    assert_eq!(without_node.code, 0);
    assert!(without_node.text().contains("node n2 is down"), "{}", without_node.text());
    lab.node_mut(1).power_on().unwrap();
    lab.node(1).start_daemon().unwrap();
    wait_until("the lines from before and after the reboot", || {
        Ok(lab.node(0).try_run(since)?.matches("second-words").count() == 2)
    });
    assert_eq!(kept_logs(lab.node(1)).len(), 2);

    lab.node(0).refuses("update --log-retention 400d", "0 to 365d");
    lab.node(0).run("update --log-retention 0");
    wait_until("the deletion", || Ok(kept_logs(lab.node(1)).is_empty()));
}

/// Writes the history of two days, in which 20 requests per second failed for an hour, 30 hours ago.
fn write_history(node: &Node, service: &str) {
    let now_minute = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() / 60;
    let mut lines = String::new();
    // The node was off for three hours.
    for age in (5..48 * 60).rev().filter(|age| !(600..780).contains(age)) {
        let is_incident = (1800..1860).contains(&age);
        let (cpu, errors) = if is_incident { (1500, 1200) } else { (200 + age % 90, 0) };
        let machine = format!("[[{cpu},2000],[{},4000000],[9000000,20000000]]", 900_000 + age * 99);
        let own = format!("[\"{service}\",[{},30000,{},{errors}]]", 30 * cpu, 600 + errors);
        writeln!(lines, "[{},60000,{machine},[{own}]]", now_minute - age).unwrap();
    }
    let dir = node.state_dir().join("worker/usage");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("0000000000"), lines).unwrap();
}

/// The expression for the peak of the chart with this title.
fn peak(title: &str) -> String {
    format!(
        "+[...document.querySelectorAll('figure')]\
         .find(chart => chart.innerText.startsWith('{title}'))?.dataset.peak"
    )
}

fn check_recorded_requests(lab: &Lab, browser: &Browser, dashboard: &Dashboard<'_>) {
    dashboard.open("services/shop_web?period=1h").unwrap();
    let site = harness::site::Site::http("shop.localhost");
    // The samples of the test have 10 requests per second on each node, and end five minutes ago.
    let runs = "document.querySelectorAll('figure')[2].querySelectorAll('polyline')";
    let has_new_requests =
        format!("{runs}.length == 2 && [...{runs}[1].points].some(point => point.y < 60)");
    wait_until("a sample with requests", || {
        lab.outside(|| site.get(lab.node(0).address(), "/", &[]))?;
        Ok(browser.evaluate(&has_new_requests)? == true)
    });
}

mod slow {
    use super::*;

    #[test]
    fn charts_reach_back_two_days_also_while_a_node_is_lost() {
        let Some((mut lab, browser)) = start_shop(chromium) else { return };
        let service = lab.node(0).run("service inspect -f {{.ID}} shop_web");
        for node in lab.nodes() {
            write_history(node, service.trim());
        }
        let dashboard = Dashboard::of_socket(&lab, &browser, &lab.node(0).socket()).unwrap();
        dashboard.open("services/shop_web").unwrap();
        browser.click("[href$='48h']").unwrap();
        browser.wait(&format!("{} == 40", peak("Errors"))).unwrap();
        audit_page(&browser, "past-service", "Peak: 40.0/s at");
        let worker = lab.node(0).run("node inspect -f {{.ID}} n2");
        dashboard.open(&format!("nodes/{}?period=48h", worker.trim())).unwrap();
        browser.wait(&format!("{} >= 1.5 && {} > 0", peak("CPU"), peak("Disk"))).unwrap();
        audit_page(&browser, "past-node", "Free disk space");
        check_recorded_requests(&lab, &browser, &dashboard);

        dashboard.open("stacks/shop?period=48h").unwrap();
        lab.node_mut(1).power_off();
        browser.wait(&format!("{} == 20", peak("Errors"))).unwrap();
        audit_page(&browser, "past-lost-node", "The charts lack node n2, which is not connected");
    }
}
