//! Galera keeps its quorum in an update, and returns from a power cut of all nodes without a command.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::{Lab, run, wait_ok};

use super::{DEPLOY, Laptop, PUBLISHED, write_packages};

const MEMBERS: [&str; 3] = ["galera_g1", "galera_g2", "galera_g3"];

struct Galera {
    lab: Lab,
    laptop: Laptop,
}

impl Galera {
    /// Deploys the project on three managers. `None` if the test is skipped.
    fn deploy() -> Option<Self> {
        let mut lab = harness::has_containers().then(harness::lab).flatten()?;
        lab.form_swarm(MEMBERS.len(), 0).unwrap();
        let manager = lab.node(0);
        manager.run(&format!("image load {}", write_packages(&lab, "galera")?.display()));
        let files = format!("--file {PUBLISHED}/images/galera/Dockerfile {PUBLISHED}/images");
        manager.run(&format!("build --tag galera:1 {files}"));
        let laptop = Laptop::of_operator(&lab, "galera");
        let project = format!("{PUBLISHED}/galera/.");
        run(Command::new("cp").args(["--recursive", &project]).arg(&laptop.dir)).unwrap();
        let this = Self { lab, laptop };
        assert!(this.laptop.run(DEPLOY).contains("over 3 nodes"));
        Some(this)
    }

    fn query(&self, member: &str, sql: &str) -> Result<String> {
        self.lab.node(0).ctl(&["exec", member, "mariadb", "-uapp", "-pexample", "-Ne", sql, "app"])
    }

    /// The rows that the writer has printed with this outcome.
    fn rows(&self, outcome: &str) -> Result<BTreeSet<String>> {
        let log = self.lab.node(0).try_run("service logs --raw galera_writer")?;
        let rows = log.lines().filter_map(|line| line.strip_prefix(outcome));
        Ok(rows.map(|row| row.trim().to_owned()).collect())
    }

    /// Waits for a further confirmed row, and until each member has all of them. Returns the last.
    fn wait_until_whole(&self) -> String {
        let earlier = wait_ok("the log of the writer", || self.rows("confirmed"));
        let mut confirmed = wait_ok("a confirmed row", || {
            let rows = self.rows("confirmed")?;
            ensure!(rows.last() > earlier.last(), "the writer has no success");
            Ok(rows)
        });
        for member in MEMBERS {
            wait_ok("the confirmed rows on each member", || {
                let stored = self.query(member, "SELECT id FROM notes")?;
                let stored = BTreeSet::from_iter(stored.lines().map(str::to_owned));
                let lost = Vec::from_iter(confirmed.difference(&stored));
                ensure!(lost.is_empty(), "{member} lacks {lost:?}");
                Ok(())
            });
        }
        confirmed.pop_last().unwrap()
    }

    /// The ID of each member's task.
    fn tasks(&self) -> [String; 3] {
        let list = "service ps --quiet --filter desired-state=running";
        MEMBERS.map(|member| self.lab.node(0).run(&format!("{list} {member}")))
    }

    fn cut_power(&mut self) {
        // The nodes lose their links first, so that no member sees another one leave.
        self.lab.nodes().iter().for_each(|node| node.unplug().unwrap());
        (0..MEMBERS.len()).for_each(|index| self.lab.node_mut(index).power_off());
        for index in 0..MEMBERS.len() {
            let node = self.lab.node_mut(index);
            node.plug().unwrap();
            node.power_on().unwrap();
            node.launch_daemon().unwrap();
        }
    }
}

impl Drop for Galera {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for command in ["ps --no-trunc", "logs --tail 60"] {
                eprintln!("{}", self.laptop.finish(&format!("stack {command} galera")).text());
            }
        }
    }
}

#[test]
fn members_return_from_a_release_with_their_data() {
    let Some(galera) = Galera::deploy() else { return };
    let first = galera.wait_until_whole();
    galera.query(MEMBERS[0], "CREATE TABLE kept (id int PRIMARY KEY) SELECT 7 AS id").unwrap();
    let file = std::fs::read_to_string(galera.laptop.dir.join("compose.yaml")).unwrap();
    galera.laptop.write("compose.yaml", &file.replace("sh /writer.sh", "sh /writer.sh 2"));
    let output = galera.laptop.run(DEPLOY);
    assert!(output.contains("galera_g1, galera_g2, galera_g3 ("), "{output}");
    galera.wait_until_whole();
    let fewest = format!("SELECT min(members) FROM notes WHERE id > {first}");
    assert_eq!(galera.query(MEMBERS[0], &fewest).unwrap().trim(), "3");

    galera.query(MEMBERS[0], "DELETE FROM kept").unwrap();
    galera.laptop.run("rollback --data --yes");
    for member in MEMBERS {
        assert_eq!(wait_ok("the row", || galera.query(member, "SELECT id FROM kept")), "7\n");
    }
}

#[test]
fn members_pass_an_update_and_return_from_a_power_cut() {
    let Some(mut galera) = Galera::deploy() else { return };
    let first = galera.wait_until_whole();

    let before = galera.tasks();
    galera.laptop.write(".env", "TZ=Europe/Rome\n");
    galera.laptop.run(DEPLOY);
    galera.wait_until_whole();
    assert!(galera.tasks().iter().all(|task| !before.contains(task)), "{before:?}");
    let fewest = format!("SELECT min(members) FROM notes WHERE id > {first}");
    assert_eq!(galera.query(MEMBERS[0], &fewest).unwrap().trim(), "2");
    let mut refused = galera.rows("refused").unwrap();
    refused.retain(|row| *row > first);
    assert!(refused.is_empty(), "{refused:?}");

    galera.cut_power();
    galera.wait_until_whole();
    MEMBERS.iter().for_each(|member| galera.lab.wait_running(member, 1));
}
