//! Moves and imports that are interrupted, and the move of a real database.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use harness::image::ImageRecipe;
use harness::{HostOptions, Lab, Node, has_containers, wait_for, words};
use swarm_e2e::applications::{self, Packages};

use super::super::node_of;
use super::{Writer, file};

const SIGKILL: i32 = 9;

fn swarm(host: HostOptions, managers: usize, workers: usize) -> Option<Lab> {
    let mut lab = has_containers().then(|| swarm_e2e::lab_on(host, &[]))??;
    lab.form_swarm(managers, workers).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

fn spawn(node: &Node, line: &str) -> Child {
    let mut command = node.ctl_command(&words(line));
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.spawn().unwrap()
}

fn wait_for_file(path: &Path) {
    wait_for("a file", || {
        Ok(path
            .exists()
            .then_some(())
            .ok_or_else(|| path.display().to_string()))
    })
    .unwrap();
}

fn leader(lab: &Lab) -> &Node {
    wait_for("a leader", || {
        let list = ["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"];
        let nodes = lab.node(0).ctl(&list)?;
        let name = nodes.lines().find_map(|line| line.strip_suffix(" Leader"));
        let found = lab.nodes().iter().find(|node| Some(node.name()) == name);
        Ok(found.ok_or_else(|| nodes.clone()))
    })
    .unwrap()
}

fn restart(node: &Node) {
    node.stop_daemon(SIGKILL).unwrap();
    node.start_daemon().unwrap();
}

#[test]
fn move_survives_a_kill_of_each_party_in_each_phase() {
    let Some(lab) = swarm(HostOptions::default(), 3, 2) else {
        return;
    };
    let writer = Writer::create(&lab);
    std::fs::write(
        file(writer.nodes().0, "rows", "ballast"),
        vec![1_u8; 64 << 20],
    )
    .unwrap();
    for phase in ["copying", "stopping", "switching"] {
        for party in ["source", "target", "leader", "client"] {
            println!("killing the {party} while {phase}");
            let ((source, target), leader) = (writer.nodes(), leader(&lab));
            let (hold, stopping) = (
                file(source, "rows", "hold"),
                file(source, "rows", "stopping"),
            );
            // It is from the previous move, if there was one.
            drop(std::fs::remove_file(&stopping));
            std::fs::write(&hold, "").unwrap();
            let line = format!("volume move rows --to {}", target.name());
            let mut client = spawn(lab.node(0), &line);
            wait_for_file(&if phase == "copying" {
                file(target, "rows", "ballast")
            } else {
                stopping
            });
            if phase == "switching" {
                std::fs::remove_file(&hold).unwrap();
                wait_for("the last pass", || {
                    let is_held = file(target, "rows", "hold").exists();
                    Ok((!is_held).then_some(()).ok_or_else(String::new))
                })
                .unwrap();
            }
            match party {
                "source" => restart(source),
                "target" => restart(target),
                "leader" => restart(leader),
                _ => client.kill().unwrap(),
            }
            drop(std::fs::remove_file(&hold));
            client.wait().unwrap();
            // The move has succeeded, continues or was canceled.
            wait_for("the end of the move", || {
                let finished = lab.node(0).finish(&line, "");
                let has_moved =
                    finished.code == 0 || finished.errors.contains("is already on node");
                Ok(has_moved.then_some(()).ok_or(finished.errors))
            })
            .unwrap();
            writer.assert_moved(source, target);
            wait_for("the confirmations of both nodes", || {
                let errors = lab.node(0).finish(&line, "").errors;
                Ok(errors
                    .contains("is already on node")
                    .then_some(())
                    .ok_or(errors))
            })
            .unwrap();
        }
    }
}

#[test]
fn full_target_is_reported_before_the_task_stops() {
    let host = HostOptions {
        state_disk_mib: Some(1024),
        ..HostOptions::default()
    };
    let Some(lab) = swarm(host, 1, 2) else {
        return;
    };
    let writer = Writer::create(&lab);
    let (source, target) = writer.nodes();
    std::fs::write(file(source, "rows", "ballast"), vec![1_u8; 256 << 20]).unwrap();
    let filler = target.state_dir().join("filler");
    let (mut filling, block) = (std::fs::File::create(&filler).unwrap(), vec![1_u8; 1 << 20]);
    while filling.write_all(&block).is_ok() {}
    filling
        .set_len(filling.metadata().unwrap().len() - (128 << 20))
        .unwrap();
    drop(filling);

    let line = format!("volume move rows --to {}", target.name());
    lab.node(0).refuses(&line, "but the target has only");
    assert!(!file(source, "rows", "stopping").exists());
    std::fs::remove_file(filler).unwrap();
    lab.node(0).run(&line);
    writer.assert_moved(source, target);
}

#[test]
fn interrupted_export_and_import_leave_nothing() {
    let Some(lab) = swarm(HostOptions::default(), 1, 2) else {
        return;
    };
    let node = Writer::create(&lab).nodes().0;
    std::fs::write(file(node, "rows", "ballast"), vec![1_u8; 64 << 20]).unwrap();
    let path = lab.dir().join("rows.tar");
    node.run(&format!("volume export rows --output {}", path.display()));
    let archive = std::fs::read(path).unwrap();
    for is_daemon in [false, true] {
        let kill = |mut client: Child| {
            if is_daemon {
                restart(node);
            }
            client.kill().unwrap();
            client.wait().unwrap();
        };
        let mut command = node.ctl_command(&words("volume export rows"));
        let mut client = command.stdout(Stdio::piped()).spawn().unwrap();
        std::io::Read::read_exact(client.stdout.as_mut().unwrap(), &mut [0; 512]).unwrap();
        let paused = file(node, "rows", "log").metadata().unwrap().len();
        kill(client);
        wait_for("the next write", || {
            let now = file(node, "rows", "log").metadata()?.len();
            Ok((now > paused).then_some(()).ok_or_else(String::new))
        })
        .unwrap();

        let mut client = spawn(node, "volume import copy -");
        client
            .stdin
            .as_mut()
            .unwrap()
            .write_all(&archive[..32 << 20])
            .unwrap();
        kill(client);
        wait_for("the removal of the partial import", || {
            let is_left = node.state_dir().join("volumes/.imports/copy").exists();
            Ok((!is_left).then_some(()).ok_or_else(String::new))
        })
        .unwrap();
        node.refuses("volume inspect copy", "no such volume");
    }
}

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

/// Runs a client of PostgreSQL, and returns its output also if it fails.
fn postgres(lab: &Lab, line: &str) -> (bool, String) {
    let script = format!("/usr/lib/postgresql/*/bin/{line} 2>&1");
    let mut command = lab
        .node(0)
        .ctl_command(&["exec", "shop_client.1", "sh", "-c", &script]);
    let output = command.output().unwrap();
    (
        output.status.success(),
        String::from_utf8_lossy(&output.stdout).into_owned(),
    )
}

fn query(lab: &Lab, line: &str) -> String {
    wait_for("the database", || {
        let (has_succeeded, output) = postgres(lab, line);
        Ok(if has_succeeded {
            Ok(output)
        } else {
            Err(output)
        })
    })
    .unwrap()
}

/// Returns the number of transactions that the server has confirmed in a short run, also an aborted one.
fn pgbench(lab: &Lab) -> u64 {
    let output = postgres(lab, "pgbench --no-vacuum --client 2 --time 2").1;
    let count = output
        .lines()
        .find_map(|line| line.strip_prefix("number of transactions actually processed: "));
    count.map_or(0, |count| count.trim().parse().unwrap())
}

fn deploy(lab: &Lab) {
    let dir = lab.dir().join("shop");
    std::fs::create_dir(&dir).unwrap();
    let dockerfile =
        "FROM busybox:1\nCOPY stack.yaml /\nCMD [\"/bin/busybox\", \"sleep\", \"1000\"]\n";
    for (name, text) in [
        ("Dockerfile", dockerfile),
        ("stack.yaml", STACK),
        ("password", "horse"),
    ] {
        std::fs::write(dir.join(name), text).unwrap();
    }
    let dir = dir.display();
    lab.node(0).run(&format!("build --tag web:1 {dir}"));
    lab.node(0).run(&format!(
        "stack deploy --wait --compose-file {dir}/stack.yaml shop"
    ));
    query(lab, "pgbench --initialize");
}

/// Ends the load, also after a failure.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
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
    let Some(mut lab) = swarm(HostOptions::default(), 1, 3) else {
        return;
    };
    for (_, archive) in packages.write_images(lab.dir()).unwrap() {
        lab.node(0)
            .run(&format!("image load {}", archive.display()));
    }
    deploy(&lab);
    let old = lab.node(node_of(&lab, "shop_db"));
    let (is_stopped, committed) = (AtomicBool::new(false), AtomicU64::new(0));
    let wait_for_commits = || {
        let before = committed.load(Ordering::Relaxed);
        let has_more = || committed.load(Ordering::Relaxed) > before;
        wait_for("transactions", || {
            Ok(has_more().then_some(()).ok_or_else(String::new))
        })
        .unwrap();
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| {
            while !is_stopped.load(Ordering::Relaxed) {
                committed.fetch_add(pgbench(&lab), Ordering::Relaxed);
            }
        });
        wait_for_commits();
        lab.node(0).run(&format!(
            "node update --availability drain --move-volumes --wait {}",
            old.name()
        ));
        old.run("leave");
        wait_for("the removal", || {
            Ok(Ok(lab
                .node(0)
                .try_run(&format!("node rm {}", old.name()))?))
        })
        .unwrap();
        wait_for_commits();
    });
    let count = query(
        &lab,
        "psql --tuples-only --command 'select count(*) from pgbench_history'",
    );
    let (rows, committed): (u64, u64) = (count.trim().parse().unwrap(), committed.into_inner());
    assert!(
        rows >= committed,
        "{rows} rows after {committed} transactions"
    );

    let lost = node_of(&lab, "shop_web");
    lab.node_mut(lost).power_off();
    wait_for("the built service on another node", || {
        let list = "service ps --format {{.Node}}:{{.CurrentState}} --filter desired-state=running shop_web";
        let tasks = lab.node(0).try_run(list)?;
        let lost = format!("{}:", lab.node(lost).name());
        let runs = tasks.lines().any(|task| task.contains(":Running") && !task.starts_with(&lost));
        Ok(runs.then_some(()).ok_or(tasks))
    })
    .unwrap();
}
