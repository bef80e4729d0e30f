//! Deployments of stacks that fail: their messages, their changes, and their rollback.

use std::io::Read as _;
use std::process::Stdio;

use harness::{HostOptions, Lab};
use rustix::process::{Pid, Signal, kill_process};

/// Has two errors: another service publishes port 8080, and the external secret does not exist.
const INVALID_FILE: &str = "\
services:
  web:
    image: busybox:1
    ports:
      - 8079:79
      - 8080:80
    configs: [site]
  db:
    image: busybox:1
    secrets: [key]
configs:
  site: {content: x}
secrets:
  key: {external: true}
";

/// A service that waits for a job, which runs the busybox program in `$STEP`, such as `true`.
const FILE_WITH_MIGRATION: &str = "\
services:
  migrate:
    image: busybox:1
    command: /bin/busybox $STEP
    deploy: {mode: global-job, restart_policy: {condition: none}}
  web:
    image: busybox:1
    environment: [STEP]
    stop_grace_period: 0s
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
";

/// Runs `swarmctl stack` with a compose file, and `program` in `$STEP`, which is empty where it
/// does not matter. Returns all that it printed, as an error if it fails.
fn stack(lab: &Lab, yaml: &str, program: &str, words: &str) -> Result<String, String> {
    std::fs::write(lab.dir().join("compose.yaml"), yaml).unwrap();
    let mut command = lab.node(0).ctl_command(&["stack"]);
    command.args(words.split(' ')).current_dir(lab.dir()).env("STEP", program);
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn check_rejection(lab: &Lab) {
    let node = lab.node(0);
    node.run("service create -d --name other --replicas 0 --publish 8080:80 busybox:1");
    let kinds = ["service", "network", "secret", "config"];
    let objects = || kinds.map(|kind| node.ctl(&[kind, "ls", "-q"]).unwrap());
    let before = objects();
    let text = stack(lab, INVALID_FILE, "", "deploy shop").unwrap_err();
    for part in [
        "compose.yaml:6:9: services.web.ports.1: ",
        "in use by service other",
        "compose.yaml:10:15: services.db.secrets.0: ",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(objects(), before);
}

fn check_rollback(lab: &Lab) {
    let succeeds = |program, words| stack(lab, FILE_WITH_MIGRATION, program, words).unwrap();
    let fails =
        |program| stack(lab, FILE_WITH_MIGRATION, program, "deploy --wait shop").unwrap_err();
    // The second command has nothing to change, but something to wait for.
    succeeds("true", "deploy shop");
    succeeds("true", "deploy --wait shop");
    let list_running = "ps --filter desired-state=running --format {{.CurrentState}} shop";
    assert!(succeeds("", list_running).starts_with("Running"));

    // The job fails, so `web` can never start. Repeating the deployment fails too.
    for _ in 0..2 {
        let text = fails("false");
        for part in ["shop_migrate", "exit (1)", "`swarmctl rollback shop`"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
    fails("test"); // The rollback must skip both failed deployments; `test` alone exits with 1.
    succeeds("", "rollback --wait shop");
    let history = succeeds("", "history --format {{.Result}}:{{.Summary}} shop");
    let lines: Vec<&str> = history.lines().collect();
    // The deployments ran `true`, `false` and `test`, and the fourth is the rollback. In a summary,
    // `+` marks a created service and `~` a changed one.
    assert!(lines[0].starts_with("succeeded:+shop_"), "{history}");
    assert!(lines[2].starts_with("failed:~shop_"), "{history}");
    // Programs read this field, so it lacks the changed keys that a terminal adds in parentheses.
    assert!(!lines[2].contains('('), "{history}");
    assert!(lines[3].ends_with(":rollback to 1"), "{history}");
    let hidden = succeeds("", "history --diff 2 shop");
    assert!(hidden.contains("environment.STEP: changed"), "{hidden}");
    let difference = succeeds("", "history --diff 2 --show-values shop");
    assert!(difference.contains("environment.STEP: true → false"), "{difference}");
    let again = succeeds("true", "deploy --wait shop");
    assert!(again.contains("nothing changed"), "{again}");
}

/// Commands run for a service without tasks, and its data ends with the stack.
fn check_preview(lab: &Lab) {
    const FILE: &str = "\
services:
  db:
    image: busybox:1
    environment: [STEP]
    volumes: ['data:/data']
    stop_signal: KILL
    deploy: {replicas: 0}
volumes: {data: {}}
";
    stack(lab, FILE, "seven", "deploy pr").unwrap();
    let node = lab.node(0);
    let run = |flag: &str, script: &str| {
        let args = ["service", "run", flag, "pr_db", "--", "/bin/busybox", "sh", "-c", script];
        let input = std::fs::File::open(lab.dir().join("compose.yaml")).unwrap();
        let output = node.ctl_command(&args).stdin(input).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(
        run("--volumes", "echo >/data/row && echo $STEP; exit 7"),
        (Some(7), "seven\n".into())
    );
    assert_eq!(run("-i", "test ! -e /data/row && /bin/busybox cat"), (Some(0), FILE.into()));
    assert_eq!(node.run("service ls").matches("-run-").count(), 1, "only the failed job stays");
    // As the first process of its container, `sleep` ignores the signal.
    let script = "echo; exec /bin/busybox sleep 3600";
    let args = ["service", "run", "pr_db", "--", "/bin/busybox", "sh", "-c", script];
    let mut client = node.ctl_command(&args).stdout(Stdio::piped()).spawn().unwrap();
    client.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&client), Signal::INT).unwrap();
    assert_eq!(client.wait().unwrap().code(), Some(130));
    node.run("service rm pr_db");
    let is_removed = || Ok(node.try_run("network rm pr_default").is_ok());
    harness::eventually("the finished jobs to release their network", is_removed).unwrap();
    let text = stack(lab, FILE, "", "rm --volumes pr").unwrap();
    assert!(text.contains("Removing volume pr_data"), "{text}");
    assert!(!node.run("service ls").contains("pr_db"));
}

#[test]
fn invalid_deployments_change_nothing_and_failed_ones_are_rolled_back() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    check_rejection(&lab);
    check_rollback(&lab);
    check_preview(&lab);
}
