//! The monitoring endpoint, and the alert rules and dashboard in a real Prometheus.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use harness::authority::self_signed;
use harness::site::Site;
use harness::{Lab, Signal, TIMEOUT, applications, run, wait_ok};
use serde_json::Value;

const PORT: u16 = 9323;
const DAEMON_ARGS: [&str; 2] = ["--metrics-addr", "0.0.0.0:9323"];

fn repository_root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// Creates the manager 0 and the worker 1, with a service that runs and one that fails repeatedly.
fn start_swarm(lab: &mut Lab) {
    lab.form_swarm(1, 1).unwrap();
    lab.wait_nodes_ready(2);
    lab.load_example("1").unwrap();
    for line in [
        "network create -d overlay net",
        "service create -d --name web --replicas 2 --network net --publish 8080:8080 web:1",
        "service create -d --name broken --restart-delay 100ms --env PORT=none web:1",
    ] {
        lab.node(0).run(line);
    }
}

/// Creates a route with a certificate, and sends a request.
fn use_route(lab: &Lab) {
    let root = self_signed(lab.dir(), "own", "DNS:shop.example.com").unwrap();
    lab.node(0).run(&format!("secret create own {}/own.pem", lab.dir().display()));
    lab.node(0).run(
        "service create -d --name shop --route shop.example.com,port=8080,tls=secret:own web:1",
    );
    Site::https("shop.example.com", &root).unwrap().wait(lab, [0]).unwrap();
}

/// Status and body of a page, requested from outside the cluster.
fn page(lab: &Lab, node: usize, path: &str) -> Result<(String, String)> {
    let url = format!("http://{}:{PORT}{path}", lab.node(node).address());
    let mut curl = Command::new("curl");
    curl.args(["-sS", "-m", "5", "-w", "\n%{http_code}", &url]);
    let text = lab.outside(|| run(&mut curl))?;
    let (body, status) = text.rsplit_once('\n').context("a status")?;
    Ok((status.to_owned(), body.to_owned()))
}

fn documented_metrics() -> BTreeSet<String> {
    let page =
        std::fs::read_to_string(repository_root().join("docs/reference/metrics.md")).unwrap();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    rows.map(|row| row.split('`').next().unwrap().to_owned()).collect()
}

/// The metrics that have samples. The `_bucket`, `_sum` and `_count` of a histogram count as one.
fn metric_names(metrics: &str) -> BTreeSet<String> {
    let lines = metrics.lines().filter(|line| !line.starts_with('#'));
    let names = lines.map(|line| line.split(['{', ' ']).next().unwrap());
    let family = |name: &str| {
        let histogram = name
            .rsplit_once('_')
            .map(|(family, _suffix)| family)
            .filter(|family| metrics.contains(&format!("# TYPE {family} histogram")));
        histogram.unwrap_or(name).to_owned()
    };
    names.map(family).collect()
}

#[test]
fn leader_has_every_metric_and_health_follows_the_connection() {
    let Some(mut lab) = harness::lab_with(&DAEMON_ARGS) else { return };
    if !harness::has_package("openssl", "openssl") {
        return;
    }
    start_swarm(&mut lab);
    // Some metrics only exist with backups or a route, and others during a canary update.
    let Some(storage) = harness::backups::Storage::in_directory(&lab).unwrap() else { return };
    storage.set_up(&lab).unwrap();
    use_route(&lab);
    lab.node(0).run("service update -d --env-add VERSION=2 --update-steps 5% web");
    let documented = documented_metrics();
    let metrics = wait_ok("all metrics", || {
        let (_status, metrics) = page(&lab, 0, "/metrics")?;
        let found = metric_names(&metrics);
        let differences: Vec<_> = documented.symmetric_difference(&found).collect();
        let expected = [
            "swarm_cluster_nodes{state=\"ready\"} 2.0",
            "swarm_service_running_tasks{service=\"web\"} 2.0",
            "swarm_published_ports{protocol=\"tcp\"} 1.0",
            "swarm_dispatcher_sessions 2.0",
            "swarm_service_trial_share_ratio{service=\"web\"} 0.05",
        ];
        let missing_line = expected.iter().find(|line| !metrics.contains(**line));
        ensure!(differences.is_empty(), "{differences:?}");
        ensure!(missing_line.is_none(), "{missing_line:?}");
        Ok(metrics)
    });
    assert!(!metrics.contains("SWMTKN"), "{metrics}"); // The prefix of join tokens.
    let (_status, worker_metrics) = page(&lab, 1, "/metrics").unwrap();
    assert!(worker_metrics.contains("swarm_container_memory_bytes{service=\"web\""));
    assert!(!metric_names(&worker_metrics).iter().any(|name| name.starts_with("swarm_cluster_")));

    for node in [0, 1] {
        let ok = ("200".to_owned(), "ok\n".to_owned());
        assert_eq!(page(&lab, node, "/healthz").unwrap(), ok);
        assert_eq!(page(&lab, node, "/readyz").unwrap(), ok);
    }
    lab.node(0).stop_daemon(Signal::KILL).unwrap();
    let problem = "no connection to the leader";
    wait_ok("the worker to notice", || {
        let (status, body) = page(&lab, 1, "/readyz")?;
        ensure!(status == "503" && body.contains(problem), body);
        Ok(())
    });
    let info = lab.node(1).ctl(&["info"]).unwrap();
    assert!(info.contains(problem), "{info}");
    assert_eq!(page(&lab, 1, "/healthz").unwrap().0, "200");
}

/// Opens connections that request the metrics and never read them.
fn flood(lab: &Lab, count: usize) -> Vec<TcpStream> {
    let address = SocketAddr::new(lab.node(0).address(), PORT);
    lab.outside(|| {
        let connect = |_| {
            let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
            // The write can fail: the daemon closes the oldest connections beyond its limit.
            let _ = stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
            Ok(stream)
        };
        (0..count).map(connect).collect()
    })
    .unwrap()
}

/// A running Prometheus, which ends with the test.
struct Prometheus(Child);

impl Drop for Prometheus {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Unpacks Debian's Prometheus. Returns the directory with its programs.
fn unpack_prometheus() -> Option<PathBuf> {
    let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let packages = applications::download(tmpdir, |debian| debian.packages(&["prometheus"]))?;
    // The download also contains the dependencies of the package.
    let is_program = |path: &&PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("prometheus_")
    };
    let package = packages.iter().find(is_program).expect("the package of the program");
    let dir = tmpdir.join("prometheus");
    run(Command::new("dpkg-deb").arg("-x").args([package, &dir])).unwrap();
    Some(dir.join("usr/bin"))
}

/// Starts Prometheus outside the cluster, with the alert rules and both daemons as targets.
fn start_prometheus(lab: &Lab, programs: &Path) -> Prometheus {
    let rules_dir = repository_root().join("deploy/prometheus");
    let targets: Vec<String> =
        lab.nodes().iter().map(|node| format!("{}:{PORT}", node.address())).collect();
    let config = format!(
        "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: ['{}']\n\
         scrape_configs: [{{job_name: swarm, static_configs: [{{targets: {targets:?}}}]}}]\n",
        rules_dir.join("alerts.yml").canonicalize().unwrap().display()
    );
    let dir = lab.dir().join("prometheus");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("prometheus.yml"), config).unwrap();
    let mut command = Command::new(programs.join("prometheus"));
    command
        .current_dir(&dir)
        .arg("--config.file=prometheus.yml")
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(dir.join("log")).unwrap());
    Prometheus(lab.outside(|| Ok(command.spawn()?)).unwrap())
}

/// Requests a page of the API of Prometheus. Returns its data.
fn prometheus_api(lab: &Lab, path: &str, query: &str) -> Result<Value> {
    let url = format!("http://{}:9090/api/v1/{path}", lab.outside_addresses()[0]);
    let mut curl = Command::new("curl");
    curl.args(["-sS", "-G", "--data-urlencode", &format!("query={query}"), &url]);
    let response: Value = serde_json::from_str(&lab.outside(|| run(&mut curl))?)?;
    ensure!(response["status"] == "success", "{query}: {response}");
    Ok(response["data"].clone())
}

/// All queries of the dashboard, with the variables of Grafana replaced.
fn dashboard_queries() -> Vec<String> {
    let text = std::fs::read(repository_root().join("deploy/prometheus/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_slice(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries = targets.map(|target| target["expr"].as_str().unwrap());
    queries.map(|query| query.replace("$__rate_interval", "1m")).collect()
}

mod slow {
    use super::*;

    #[test]
    fn alert_rules_fire_and_the_dashboard_has_data() {
        let Some(programs) = unpack_prometheus() else { return };
        let rules_dir = repository_root().join("deploy/prometheus");
        let promtool = |args: &[&str]| {
            run(Command::new(programs.join("promtool")).current_dir(&rules_dir).args(args)).unwrap()
        };
        promtool(&["check", "rules", "alerts.yml"]);
        promtool(&["test", "rules", "alerts_test.yml"]);
        let [alerts, tests] = ["alerts.yml", "alerts_test.yml"]
            .map(|name| std::fs::read_to_string(rules_dir.join(name)).unwrap());
        for (_, alert) in alerts.lines().filter_map(|line| line.split_once("- alert: ")) {
            assert!(tests.contains(&format!("name: {alert}\n")), "{alert}");
        }

        let Some(mut lab) = harness::lab_with(&DAEMON_ARGS) else { return };
        start_swarm(&mut lab);
        // promtool cannot read OpenMetrics. curl does not request it, and gets the text format.
        let metrics = lab.dir().join("metrics");
        std::fs::write(&metrics, page(&lab, 0, "/metrics").unwrap().1).unwrap();
        let mut check = Command::new(programs.join("promtool"));
        check.args(["check", "metrics"]);
        run(check.stdin(std::fs::File::open(&metrics).unwrap())).unwrap();
        let _prometheus = start_prometheus(&lab, &programs);

        for query in dashboard_queries() {
            wait_ok(&query, || {
                let data = prometheus_api(&lab, "query", &query)?;
                let has_data = data["result"].as_array().is_some_and(|rows| !rows.is_empty());
                ensure!(has_data, data.to_string());
                Ok(())
            });
        }
        let data = prometheus_api(&lab, "rules", "").unwrap();
        let rules = data["groups"][0]["rules"].as_array().unwrap();
        assert_eq!(rules.len(), alerts.matches("- alert:").count());
        let broken: Vec<_> = rules.iter().filter(|rule| rule["health"] != "ok").collect();
        assert!(broken.is_empty(), "{broken:#?}");
        wait_ok("an alert for the failing service", || {
            let query = "ALERTS{alertname=\"SwarmServiceRestarting\", service=\"broken\"}";
            let data = prometheus_api(&lab, "query", query)?;
            let is_firing = data["result"][0]["metric"]["alertstate"] == "firing";
            ensure!(is_firing, data.to_string());
            Ok(())
        });
    }

    #[test]
    fn thousands_of_clients_do_not_harm_the_daemon() {
        let Some(mut lab) = harness::lab_with(&DAEMON_ARGS) else { return };
        start_swarm(&mut lab);
        let node = lab.node(0);
        let pid = node.pids_of("swarmd").unwrap()[0];
        let count_open_files = || {
            let mut ls = node.command("ls").unwrap();
            run(ls.arg(format!("/proc/{pid}/fd"))).unwrap().lines().count()
        };
        let before = count_open_files();
        for round in 0..8 {
            let clients = flood(&lab, 500);
            let label = format!("round={round}");
            node.ctl(&["node", "update", "--label-add", &label, "n2"]).unwrap();
            assert_eq!(page(&lab, 0, "/healthz").unwrap().0, "200");
            // The endpoint keeps at most 256 of the 500 connections.
            assert!(count_open_files() < before + 300, "{} files", count_open_files());
            drop(clients);
        }
        let log = lab.node(1).log_tail(usize::MAX);
        assert!(!log.contains("session lost"), "{log}");
    }
}
