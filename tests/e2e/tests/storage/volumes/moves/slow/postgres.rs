//! PostgreSQL moves with its volume off a drained node under load. Then a service whose image is in
//! no registry survives the loss of its node.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context as _, ensure};
use harness::applications::{self, Packages};
use harness::{Finished, HostOptions, Lab, wait_ok, wait_until};

use super::{node_of, swarm};

const STACK: &str = "services:
  web:
    image: web:1
    deploy: {placement: {constraints: [node.role==worker]}}
  db:
    image: postgres:1
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.role==worker]}}
  client:
    image: postgres:1
    entrypoint: [sleep, infinity]
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: horse, PGCONNECT_TIMEOUT: '2'}
    deploy: {placement: {constraints: [node.role==manager]}}
secrets:
  password: {file: ./password}
volumes:
  data:
";

/// Runs a client program of PostgreSQL, with its errors in its output.
fn run_client(lab: &Lab, command: &str) -> Finished {
    let script = format!("/usr/lib/postgresql/*/bin/{command} 2>&1");
    Finished::run(&mut lab.node(0).ctl_command(&["exec", "shop_client.1", "sh", "-c", &script]), "")
}

/// Repeats a client program until it succeeds, and returns its output.
fn run_until_success(lab: &Lab, command: &str) -> String {
    wait_ok("the database", || {
        let finished = run_client(lab, command);
        ensure!(finished.code == 0, finished.output);
        Ok(finished.output)
    })
}

/// Runs pgbench for two seconds. Returns the number of transactions that the server has confirmed,
/// even if the run is aborted.
fn pgbench(lab: &Lab) -> u64 {
    let output = run_client(lab, "pgbench --no-vacuum --client 2 --time 2").output;
    let label = "number of transactions actually processed: ";
    let count = output.lines().find_map(|line| line.strip_prefix(label));
    count.map_or(0, |count| count.trim().parse().unwrap())
}

fn deploy(lab: &Lab) {
    let dir = lab.dir().join("shop");
    std::fs::create_dir(&dir).unwrap();
    // The stack file in the image is only a marker. The password must be that of the client above.
    let dockerfile =
        "FROM busybox:1\nCOPY stack.yaml /\nCMD [\"/bin/busybox\", \"sleep\", \"1000\"]\n";
    for (name, text) in [("Dockerfile", dockerfile), ("stack.yaml", STACK), ("password", "horse")] {
        std::fs::write(dir.join(name), text).unwrap();
    }
    let dir = dir.display();
    lab.node(0).run(&format!("build --tag web:1 {dir}"));
    lab.node(0).run(&format!("stack deploy --wait --compose-file {dir}/stack.yaml shop"));
    run_until_success(lab, "pgbench --initialize");
}

/// Sets the flag that ends the pgbench thread, so that a panic does not leave its scope waiting.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn postgres_keeps_every_committed_row_when_its_node_is_emptied() {
    let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let Some(packages) =
        applications::download(tmpdir, |debian| Packages::download(debian, &["postgres"]))
    else {
        return;
    };
    let Some(mut lab) = swarm(HostOptions::default(), 1, 3) else { return };
    for (_name, archive) in packages.write_images(lab.dir()).unwrap() {
        lab.node(0).run(&format!("image load {}", archive.display()));
    }
    deploy(&lab);
    let drained = lab.node(node_of(&lab, "shop_db"));
    let is_stopped = AtomicBool::new(false);
    let committed = AtomicU64::new(0);
    let wait_for_commits = || {
        let before = committed.load(Ordering::Relaxed);
        wait_until("transactions", || Ok(committed.load(Ordering::Relaxed) > before));
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        scope.spawn(|| {
            while !is_stopped.load(Ordering::Relaxed) {
                committed.fetch_add(pgbench(&lab), Ordering::Relaxed);
            }
        });
        wait_for_commits();
        let drain = "node update --availability drain --move-volumes --wait";
        lab.node(0).run(&format!("{drain} {}", drained.name()));
        drained.run("leave");
        wait_ok("the removal", || lab.node(0).try_run(&format!("node rm {}", drained.name())));
        wait_for_commits();
    });
    let count = run_until_success(
        &lab,
        "psql --tuples-only --command 'select count(*) from pgbench_history'",
    );
    let rows: u64 = count.trim().parse().unwrap();
    let transactions = committed.into_inner();
    assert!(rows >= transactions, "{rows} rows after {transactions} transactions");
    built_service_survives_its_node(&mut lab);
}

fn built_service_survives_its_node(lab: &mut Lab) {
    let lost_index = node_of(lab, "shop_web");
    lab.node_mut(lost_index).power_off();
    let lost_name = lab.node(lost_index).name();
    let task = wait_ok("the built service on another node", || {
        let tasks = lab.node(0).tasks("shop_web")?;
        let task = tasks.iter().find(|task| task.is_running() && task.node != lost_name);
        Ok(task.with_context(|| format!("{tasks:#?}"))?.id.clone())
    });
    let marker = lab.node(0).run(&format!("exec {task} /bin/busybox cat /stack.yaml"));
    assert_eq!(marker.trim(), STACK.trim());
}
