//! Jobs, and the dry runs of `--plan`, as a user sees them: output and exit codes.

use anyhow::ensure;
use harness::{HostOptions, Node, cases, wait_ok};

#[test]
fn jobs_and_plans_report_their_results() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    cases!(
        lab.node(0),
        [
            job_is_listed_with_its_completions,
            job_runs_again_on_request,
            failed_job_fails_the_command,
            scheduled_job_waits_and_runs_on_request,
            plan_of_an_update_changes_nothing,
            plan_of_a_new_service_creates_nothing,
        ]
    );
}

/// Runs a job with three tasks, two at a time, each of which prints a line.
fn run_job_to_completion(node: &Node, name: &str) {
    let options = "--mode replicated-job --replicas 3 --max-concurrent 2";
    node.run(&format!("service create --name {name} {options} busybox:1 /bin/busybox echo done"));
}

fn wait_log_lines(node: &Node, job: &str, count: usize) {
    wait_ok("the output of all runs", || {
        let logs = node.run(&format!("job logs --raw {job}"));
        ensure!(logs.lines().count() == count, logs);
        Ok(())
    });
}

#[track_caller]
fn assert_status(node: &Node, expected: &str) {
    let jobs = node.run("job ls --format {{.Name}}:{{.Status}}");
    assert!(jobs.lines().any(|job| job == expected), "{jobs}");
}

fn job_is_listed_with_its_completions(node: &Node) {
    run_job_to_completion(node, "count");
    let replicas = node.run("service ls --filter name=count --format {{.Replicas}}");
    assert_eq!(replicas, "0/2 (3/3 completed)\n"); // Neither of two possible tasks still runs.
    assert_status(node, "count:completed");
}

fn job_runs_again_on_request(node: &Node) {
    run_job_to_completion(node, "again");
    node.run("service update --force again"); // This is the second of three runs.
    node.run("job run again");
    wait_log_lines(node, "again", 3 * 3); // Each run has three tasks.
    assert_status(node, "again:completed");
}

fn failed_job_fails_the_command(node: &Node) {
    let create = "service create --name fails --mode global-job --restart-condition none \
                  busybox:1 /bin/busybox false";
    let no_input = "";
    let created = node.finish(create, no_input);
    assert!(created.code == 1 && created.text().contains("exit (1)"), "{created:?}");
    assert_eq!(node.finish("job run fails", no_input).code, 1);
    assert_status(node, "fails:failed (0 completed)");
}

fn scheduled_job_waits_and_runs_on_request(node: &Node) {
    node.run(
        "service create --name later --mode replicated-job --max-concurrent 2 --schedule @yearly \
         busybox:1 /bin/busybox echo done",
    );
    assert_status(node, "later:waiting");
    node.run("job run later");
    // Without `--replicas`, the job runs as many tasks as `--max-concurrent`.
    wait_log_lines(node, "later", 2);
}

fn plan_of_an_update_changes_nothing(node: &Node) {
    run_job_to_completion(node, "planned");
    let before = node.run("service inspect planned");
    let plan =
        node.run("service update --plan --env-add A=1 --constraint-add node.role==worker planned");
    // The lab has no worker, so both concurrent tasks would wait.
    for part in ["+ environment.A: (hidden)", "no suitable node", "2 wait"] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    assert_eq!(node.run("service inspect planned"), before);
}

fn plan_of_a_new_service_creates_nothing(node: &Node) {
    let plan = node.run("service create --plan --name web busybox:1");
    assert!(plan.contains("1 start"), "{plan}");
    assert_eq!(node.refuses("service inspect web", "").code, 1);
}
