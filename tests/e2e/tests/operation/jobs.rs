//! Jobs and plans as a user sees them: output and exit codes.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use harness::{HostOptions, Node, wait_for};

/// The exit code and all output of a command.
fn run(node: &Node, command: &str) -> (i32, String) {
    let words: Vec<&str> = command.split_whitespace().collect();
    let output = node.ctl_command(&words).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn succeeds(node: &Node, command: &str) -> String {
    let (code, text) = run(node, command);
    assert_eq!(code, 0, "{command}: {text}");
    text
}

fn wait_lines(node: &Node, job: &str, count: usize) {
    wait_for("the output of all runs", || {
        let logs = succeeds(node, &format!("job logs --raw {job}"));
        Ok((logs.lines().count() == count).then_some(()).ok_or(logs))
    })
    .unwrap();
}

fn check_runs(node: &Node) {
    let create =
        "service create --name count --mode replicated-job --replicas 3 --max-concurrent 2";
    succeeds(node, &format!("{create} busybox:1 /bin/busybox echo done"));
    let replicas = succeeds(node, "service ls --format {{.Replicas}}");
    assert_eq!(replicas, "0/2 (3/3 completed)\n");
    succeeds(node, "service update --force count");
    succeeds(node, "job run count");
    wait_lines(node, "count", 9);

    let create = "service create --name fails --mode global-job --restart-condition none";
    let (code, text) = run(node, &format!("{create} busybox:1 /bin/busybox false"));
    assert!(code == 1 && text.contains("exit (1)"), "{text}");
    assert_eq!(run(node, "job run fails").0, 1);

    // The total defaults to the number at the same time.
    let create =
        "service create --name later --mode replicated-job --max-concurrent 2 --schedule @yearly";
    succeeds(node, &format!("{create} busybox:1 /bin/busybox echo done"));
    assert_eq!(
        succeeds(node, "job ls --format {{.Name}}:{{.Status}}"),
        "count:completed\nfails:failed (0 completed)\nlater:waiting\n"
    );
    succeeds(node, "job run later");
    wait_lines(node, "later", 2);
}

fn check_plans(node: &Node) {
    let before = succeeds(node, "service inspect count");
    let plan = succeeds(
        node,
        "service update --plan --env-add A=1 --constraint-add node.role==worker count",
    );
    for part in ["ContainerSpec.Env: A=1", "no suitable node", "2 wait"] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    assert_eq!(succeeds(node, "service inspect count"), before);
    let plan = succeeds(node, "service create --plan --name web busybox:1");
    assert!(plan.contains("1 start"), "{plan}");
    assert_eq!(run(node, "service inspect web").0, 1);
}

#[test]
fn jobs_and_plans_report_their_results() {
    let Some(lab) = swarm_e2e::lab_with_busybox(HostOptions::default(), &[]) else {
        return;
    };
    check_runs(lab.node(0));
    check_plans(lab.node(0));
}
