//! `swarmctl debug`, the log options of the daemon, and its notifications to systemd.

use std::fs::OpenOptions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, TIMEOUT, uninterrupted, wait_ok, wait_until};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::Value;

const LOG_LINES: usize = 1000;

fn ctl_with_input(lab: &Lab, line: &str, input: &str) {
    let finished = lab.node(0).finish(line, input);
    assert_eq!(finished.code, 0, "{line}: {finished:?}");
}

/// Appends the Base64 lines of all PEM private keys in files below a directory to `found`. Errors
/// are ignored, because files of a running daemon vanish.
fn collect_private_keys(dir: &Path, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect_private_keys(&path, found);
            continue;
        }
        let bytes = std::fs::read(&path).unwrap_or_default();
        let mut is_key = false;
        for line in String::from_utf8_lossy(&bytes).lines() {
            match line.strip_prefix("-----BEGIN ") {
                Some(kind) => is_key = kind.contains("PRIVATE KEY"),
                // The END line and a short remainder are not unique to this key.
                None if is_key && line.len() >= 32 => found.push(line.to_owned()),
                None => {}
            }
        }
    }
}

/// Fails two tasks on the manager. The error of one has the secret `key`, the other has `argument`.
fn fail_tasks_with_passwords(lab: &Lab, argument: &str) {
    let check = &["/bin/busybox", "sh", "-c", "/bin/busybox cat /run/secrets/key; exit 1"];
    lab.load_image(&ImageRecipe { check, ..ImageRecipe::busybox() }).unwrap();
    let node = lab.node(0);
    let create = |name: &str, rest: &[&str]| {
        let flags = "service create -d --restart-condition none --stop-signal KILL --secret key \
                     --constraint node.role==manager --name";
        let mut words: Vec<&str> = flags.split(' ').chain([name]).collect();
        words.extend(rest);
        node.ctl(&words).unwrap();
    };
    create("sick", &["--health-interval=100ms", "--health-retries=1", "busybox:1"]);
    create("typo", &["busybox:1", &format!("redis --password {argument}")]);
    for (name, quoted) in [("sick", "s3cret-content"), ("typo", argument)] {
        wait_until("the task to fail", || {
            let tasks = node.run(&format!("service ps --no-trunc {name}"));
            Ok(tasks.contains(quoted) && (tasks.contains("Failed") || tasks.contains("Rejected")))
        });
    }
}

#[test]
fn plans_and_histories_show_passwords_only_on_request() {
    let Some(mut lab) = harness::lab_with(&[]) else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_example("1").unwrap();
    let node = lab.node(0);
    let file = lab.dir().join("compose.yaml");
    let write = |password: &str| {
        let text = "services: {web: {image: 'web:1', command: [PW], environment: {A: PW}, \
                    labels: {a: PW}, healthcheck: {test: [CMD, PW]}, deploy: {replicas: 0}}}";
        std::fs::write(&file, text.replace("PW", password)).unwrap();
    };
    let deploy = format!("deploy -f {} shop", file.display());
    for password in ["hunter1", "hunter2"] {
        write(password);
        assert!(!node.run(&deploy).contains("hunter"));
    }
    write("hunter3");
    for command in [
        &format!("{deploy} --plan"),
        &format!("stack plan -c {} shop", file.display()),
        "rollback --plan shop",
        "stack history --diff 1 shop",
        "service history --diff 2 shop_web",
        "service update --plan --env-rm A shop_web",
        "service create --plan --env A=hunter4 web:1",
    ] {
        for line in [command.to_owned(), command.replacen(" -", " --format json -", 1)] {
            let hidden = node.run(&line);
            assert!(hidden.contains("environment.A") || hidden.contains("A=(hidden)"), "{hidden}");
            assert!(!hidden.contains("hunter"), "{line}: {hidden}");
            let shown = node.run(&line.replacen(" -", " --show-values -", 1));
            assert!(shown.contains("hunter"), "{line}: {shown}");
        }
    }
}

#[test]
fn bundle_contains_the_state_but_no_secrets() {
    let secret = "s3cret-content-81634";
    let config = "config-content-55120";
    let password = "password-in-environment-7716";
    let argument = "password-in-argument-9902";
    if !harness::has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab_with(&["--log", "debug"]) else {
        return;
    };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    lab.wait_nodes_ready(2);
    lab.load_example("1").unwrap();
    ctl_with_input(&lab, "secret create key -", secret);
    ctl_with_input(&lab, "config create settings -", config);
    let node = lab.node(0);
    node.run(&format!(
        "service create -d --name web --secret key --config settings --env PASSWORD={password} \
         --label token={argument} web:1 /bin/web {argument}"
    ));
    fail_tasks_with_passwords(&lab, argument);
    node.run("swarm update --autolock");

    let mut sensitive_texts = [secret, config, password, argument].map(str::to_owned).to_vec();
    let log = node.log_tail(usize::MAX);
    assert!(log.contains("unhealthy container: exit code 1"), "{log}");
    assert!(sensitive_texts.iter().all(|text| !log.contains(text)), "{log}");
    for line in ["join-token -q worker", "join-token -q manager", "unlock-key -q"] {
        sensitive_texts.push(node.run(line).trim().to_owned());
    }
    let count_without_keys = sensitive_texts.len();
    for state_dir in lab.nodes().iter().map(Node::state_dir) {
        collect_private_keys(&state_dir, &mut sensitive_texts);
    }
    assert!(sensitive_texts.len() > count_without_keys, "at least the worker's key must be found");

    let file = lab.dir().join("bundle.json");
    let command = ["debug", "bundle", file.to_str().unwrap()];
    node.ctl(&command).unwrap();
    let text = std::fs::read_to_string(&file).unwrap();
    sensitive_texts.extend(["PRIVATE KEY", "SWMTKN-"].map(str::to_owned));
    for sensitive in sensitive_texts {
        assert!(!text.contains(&sensitive), "the bundle contains {sensitive}");
    }
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let bundle: Value = serde_json::from_str(&text).unwrap();
    let services = bundle["Cluster"]["Services"].as_array().unwrap();
    assert!(services.iter().any(|service| service["Name"] == "web"));
    assert_eq!(bundle["Cluster"]["Nodes"].as_array().unwrap().len(), 2);
    assert_eq!(bundle["Daemon"]["Raft"]["State"], "leader");
    assert!(text.contains("became leader"), "the bundle must contain the log");
    // A second bundle does not overwrite the existing file.
    assert!(node.ctl(&command).is_err());
}

#[test]
fn topics_are_shown_and_the_log_level_changes() {
    let Some(mut lab) = harness::lab_with(&["--log-format", "json"]) else { return };
    lab.form_swarm(1, 1).unwrap();
    let manager = lab.node(0);
    let worker = lab.node(1);
    for (topic, expected) in [
        ("raft", "State: leader"),
        ("loops", "dispatcher"),
        ("store", "Nodes: 2"),
        ("network", "ingress"),
    ] {
        let page = manager.run(&format!("debug {topic}"));
        assert!(page.contains(expected), "{page}");
    }
    worker.refuses("debug raft", "run the command on a manager");
    assert!(worker.run("debug network").contains("Failed changes: 0"));

    assert_eq!(manager.run("debug log"), "info\n");
    manager.run("debug log trace");
    wait_ok("detailed log lines", || {
        let log = manager.log_tail(LOG_LINES);
        ensure!(log.lines().any(|line| line.contains("\"level\":\"TRACE\"")), log);
        Ok(())
    });
    manager.refuses("debug log loud=yes", "invalid log filter");
    assert_eq!(manager.run("debug log"), "trace\n");
    // Even at this level, each line has the requested format.
    for line in manager.log_tail(LOG_LINES).lines() {
        serde_json::from_str::<Value>(line).unwrap();
    }
}

/// A lab with one daemon, which sends its `sd_notify` messages to this test instead of systemd.
struct FakeSystemd {
    lab: Lab,
    messages: UnixDatagram,
}

impl FakeSystemd {
    fn new(watchdog_period: Duration) -> Option<Self> {
        let mut lab = harness::lab()?;
        let socket = lab.dir().join("notify");
        let messages = UnixDatagram::bind(&socket).unwrap();
        let environment = [
            ("NOTIFY_SOCKET", socket.to_str().unwrap()),
            ("WATCHDOG_USEC", &watchdog_period.as_micros().to_string()),
            ("WATCHDOG_PID", "$$"), // The shell that starts the daemon inserts its PID.
        ];
        lab.install(harness::with_environment(lab.programs(), lab.dir(), &environment).unwrap());
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
        Some(Self { lab, messages })
    }

    /// The next message. `None` if there is none within `timeout`.
    fn next_within(&self, timeout: Duration) -> Option<String> {
        self.messages.set_read_timeout(Some(timeout)).unwrap();
        let mut buffer = [0; 64];
        let length = uninterrupted(|| self.messages.recv(&mut buffer)).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).trim().to_owned())
    }

    fn next(&self) -> String {
        self.next_within(TIMEOUT).unwrap()
    }

    /// Discards all messages while `work` runs, because a full socket would block the daemon.
    fn discard_during(&self, work: impl FnOnce(&Node) + Send) {
        std::thread::scope(|scope| {
            let working = scope.spawn(|| work(self.lab.node(0)));
            while !working.is_finished() {
                let _ = self.next_within(Duration::from_millis(100));
            }
        });
    }
}

#[test]
fn systemd_is_notified() {
    let Some(systemd) = FakeSystemd::new(Duration::from_millis(200)) else { return };
    let next = || systemd.next();
    assert_eq!(next(), "READY=1");
    // The daemon feeds the watchdog repeatedly, not only once after its start.
    assert_eq!([next(), next(), next()], ["WATCHDOG=1"; 3]);
    systemd.lab.node(0).stop_daemon(Signal::TERM).unwrap();
    while next() != "STOPPING=1" {} // More messages for the watchdog may come first.
}

#[test]
fn systemd_is_not_notified_while_the_node_hangs() {
    let watchdog_period = Duration::from_millis(400);
    let Some(systemd) = FakeSystemd::new(watchdog_period) else { return };
    let node = systemd.lab.node(0);
    let key = node.state_dir().join("certificates/swarm-node.key");
    systemd.discard_during(|node| {
        node.run(&format!("init --advertise-addr {}", node.address()));
        // The main loop of the node waits until it has saved its next certificate. That needs the
        // key file, here a pipe without a writer.
        std::fs::remove_file(&key).unwrap();
        mknodat(CWD, &key, FileType::Fifo, Mode::RUSR, 0).unwrap();
        node.ctl(&["swarm", "ca", "--rotate", "--detach"]).unwrap();
    });
    let silence = 10 * watchdog_period;
    let is_silent = (0..10_000).any(|_| systemd.next_within(silence).is_none());
    assert!(is_silent, "a daemon that hangs must stop notifying systemd");
    let log = node.log_tail(LOG_LINES);
    let expected = "the daemon hangs, systemd will restart it loops=[\"node\"]";
    assert!(log.contains(expected), "{log}");

    // Closing a writer ends the blocked read. Without the pipe, the loop cannot block again.
    let writer = OpenOptions::new().write(true).open(&key).unwrap();
    std::fs::remove_file(&key).unwrap();
    drop(writer);
    assert_eq!(systemd.next(), "WATCHDOG=1");
}
