//! PostgreSQL runs pgbench while releases destroy its data, and while parts of the swarm die during
//! the return. Each time, the confirmed transactions come back, and the balances agree.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use harness::applications::{self, Packages};
use harness::disk::FileSystem;
use harness::{Finished, HostOptions, Random, Signal, number_from_env, wait_until};

use super::*;

/// The application migrates at its start, and refuses the schema of a later version. Versions after
/// the second one crash when they have migrated.
const STACK: &str = r#"
name: shop
x-deploy: &deploy
  placement: {constraints: [node.role==worker]}
  restart_policy: {delay: 500ms}
  update_config: {monitor: 3s, failure_action: rollback}
  rollback_config: {monitor: 3s}
x-client: &client
  entrypoint: [sh, -ec]
  user: root
  stop_signal: SIGKILL
  environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: horse, PGCONNECT_TIMEOUT: "5"}
  depends_on: {db: {condition: service_healthy}}
  deploy: *deploy
services:
  db:
    image: postgres:1
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: ["data:/data"]
    healthcheck: {test: /usr/lib/postgresql/*/bin/pg_isready -h 127.0.0.1, interval: 1s, timeout: 1m}
    deploy: *deploy
  app:
    <<: *client
    image: app:VERSION
    volumes: ["uploads:/uploads"]
    healthcheck: {test: test -e /ready, interval: 500ms, timeout: 1m, start_period: 5m}
    command:
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        if [ ! -e /uploads/schema ]; then
          pgbench --initialize
          psql -c 'CREATE TABLE schema AS SELECT 1 AS version'
          echo 1 > /uploads/schema
        fi
        schema=$$(psql -Atc 'TABLE schema')
        [ $$schema -le VERSION ]
        if [ $$schema -lt VERSION ]; then
          psql -c 'DELETE FROM pgbench_history; UPDATE schema SET version = VERSION'
          echo VERSION > /uploads/schema
        fi
        [ VERSION -le 2 ]
        : > /ready
        exec sleep infinity
  load:
    <<: *client
    image: postgres:1
    command: ["while :; do /usr/lib/postgresql/*/bin/pgbench -n -c 2 -R 100 -T 3000 || sleep 0.5; done"]
    depends_on: {app: {condition: service_healthy}}
secrets: {password: {file: password}}
volumes: {data: {}, uploads: {}}
"#;

const RETURN: &str = "rollback --data --yes shop";
/// About the time from the start of the command to that of the tasks.
const RETURN_MILLISECONDS: usize = 2500;
/// The index of the only worker, which runs all tasks.
const WORKER: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Victim {
    Client,
    /// The daemon of the node with the volumes.
    Worker,
    Leader,
}

struct Shop {
    lab: Lab,
}

impl Shop {
    fn start(state_file_system: FileSystem) -> Option<Self> {
        let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let packages =
            applications::download(tmpdir, |debian| Packages::download(debian, &["postgres"]))?;
        let host =
            HostOptions { state_disk_mib: Some(4096), state_file_system, ..HostOptions::default() };
        let mut lab = harness::has_containers().then(|| harness::lab_on(host, &[])).flatten()?;
        lab.form_swarm(3, 1).unwrap();
        // A daemon that restarts on a busy machine must not lose its tasks.
        lab.node(0).run("update --replace-after 1m --disconnect-grace 1m");
        let (_name, archive) = packages.write_images(lab.dir()).unwrap().remove(0);
        lab.node(WORKER).run(&format!("image load {}", archive.display()));
        for version in 1..=4 {
            lab.node(WORKER).run(&format!("tag postgres:1 app:{version}"));
        }
        std::fs::write(lab.dir().join("password"), "horse").unwrap();
        let shop = Self { lab };
        let first = shop.deploy(1);
        assert_eq!(first.code, 0, "{}", first.text());
        Some(shop)
    }

    fn manager(&self) -> &Node {
        self.lab.node(0)
    }

    fn deploy(&self, version: u32) -> Finished {
        let file = self.lab.dir().join("compose.yaml");
        std::fs::write(&file, STACK.replace("VERSION", &version.to_string())).unwrap();
        self.manager().finish(&format!("deploy --yes -f {}", file.display()), "")
    }

    fn shell(&self, service: &str, script: &str) -> String {
        let output = wait_ok(script, || self.manager().ctl(&["exec", service, "sh", "-c", script]));
        output.trim().to_owned()
    }

    fn query(&self, sql: &str) -> String {
        self.shell("shop_load", &format!("/usr/lib/postgresql/*/bin/psql -Atc \"{sql}\""))
    }

    /// Lets `harm` destroy the data under load, and checks the state after `undo`.
    fn round(&self, name: &str, harm: impl Fn(), undo: impl Fn()) {
        println!("{name}");
        self.manager().run("volume trash --empty --force");
        let start = self.query("SELECT localtimestamp");
        let count = |condition: &str| -> u64 {
            let sql = format!("SELECT count(*) FROM pgbench_history WHERE {condition}");
            self.query(&sql).parse().unwrap()
        };
        wait_until("transactions", || Ok(count(&format!("mtime > '{start}'")) > 20));
        let earlier = format!("mtime < '{}'", self.query("SELECT localtimestamp"));
        let confirmed = count(&earlier);
        harm();
        assert!(count(&earlier) < confirmed, "{name}: the release has destroyed nothing");
        let number = || {
            let numbers = self.manager().run("stack history --format {{.Number}} shop");
            numbers.lines().last().unwrap().parse::<u64>().unwrap()
        };
        let harmful = number();
        undo();

        assert!(count(&earlier) >= confirmed, "{name}");
        let balances_agree = "SELECT sum(delta) = ALL (SELECT sum(abalance) FROM pgbench_accounts \
                              UNION SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history";
        assert_eq!(self.query(balances_agree), "t", "{name}");
        assert_eq!(self.query("TABLE schema"), "1", "{name}");
        assert_eq!(
            self.shell("shop_app", "read line < /uploads/schema; echo $line"),
            "1",
            "{name}"
        );
        assert_eq!(number(), harmful + 1, "{name}");
        let last = history(self.manager()).pop().unwrap();
        assert!(is_completed_return(&last), "{name}: {last}");
        assert_eq!(replaced_count(self.manager()), 2, "{name}");
    }

    /// Kills the victim this long after the start of the command. Only repeats a command whose return
    /// the managers have not accepted.
    fn interrupted_return(&self, victim: Victim, delay: Duration) {
        let daemon = match victim {
            Victim::Client => None,
            Victim::Worker => Some(self.lab.node(WORKER)),
            Victim::Leader => Some(self.lab.node(self.lab.leader())),
        };
        let mut command = self.manager().ctl_command(&words(RETURN));
        let mut client = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        // The delay is the input of the test, and waits for nothing.
        std::thread::sleep(delay);
        match daemon {
            None => client.kill().unwrap(),
            Some(node) => {
                node.stop_daemon(Signal::KILL).unwrap();
                node.start_daemon().unwrap();
            }
        }
        let first = client.wait_with_output().unwrap();
        let is_accepted = String::from_utf8(first.stdout).unwrap().contains("Preparing");
        println!("  the command has ended with {}; accepted: {is_accepted}", first.status);
        self.lab.wait_nodes_ready(4);
        wait_ok("the end of the return", || {
            if !is_accepted {
                let repeated = self.manager().finish(RETURN, "");
                ensure!(repeated.code == 0, repeated.text());
            }
            let last = history(self.manager()).pop().unwrap();
            ensure!(is_completed_return(&last), last);
            Ok(())
        });
    }
}

fn is_completed_return(entry: &str) -> bool {
    entry.starts_with("succeeded:rollback to") && entry.ends_with("with data")
}

fn check_returns(file_system: FileSystem) {
    let Some(shop) = Shop::start(file_system) else { return };
    let deploy = |version, code| {
        let finished = shop.deploy(version);
        assert_eq!(finished.code, code, "{}", finished.text());
    };
    let undo = || drop(shop.manager().run(RETURN));
    shop.round("a release that succeeds", || deploy(2, 0), undo);
    shop.round("an automatic rollback", || deploy(3, 1), undo);
    let failed_rollback = || {
        deploy(2, 0);
        shop.manager().refuses("rollback shop", "shop_app");
    };
    shop.round("a plain rollback that fails", failed_rollback, undo);
    shop.round("a second bad release", || [3, 4].into_iter().for_each(|bad| deploy(bad, 1)), undo);

    let mut random = Random::new(number_from_env("SEED").unwrap_or(0));
    let victims = [Victim::Client, Victim::Worker, Victim::Leader].into_iter().cycle();
    for victim in victims.take(number_from_env("ROUNDS").unwrap_or(12)) {
        let delay = Duration::from_millis(random.below(RETURN_MILLISECONDS) as u64);
        let name = format!("{victim:?} dies after {delay:?}");
        shop.round(&name, || deploy(2, 0), || shop.interrupted_return(victim, delay));
    }
    let check = "/usr/lib/postgresql/*/bin/pg_amcheck --install-missing --heapallindexed";
    assert_eq!(shop.shell("shop_load", check), "");
}

#[test]
fn data_returns_on_ext4() {
    check_returns(FileSystem::Ext4);
}

#[test]
fn data_returns_on_xfs() {
    check_returns(FileSystem::Xfs);
}

#[test]
fn data_returns_on_btrfs() {
    check_returns(FileSystem::Btrfs);
}
