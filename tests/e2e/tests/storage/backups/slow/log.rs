//! PostgreSQL under pgbench and a client that counts its rows. Its log outlasts each failure.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use harness::backups::Storage;
use harness::database::{Database, SERVICE, Timestamp, cut_power, lost_time, restore_power};
use harness::playground::Postgres;
use harness::postgres_cluster::Writer;
use harness::{HostOptions, Lab, Node, Random, wait_ok, wait_until};

const WORKERS: [usize; 3] = [1, 2, 3];
const WRITE_PERIOD: Duration = Duration::from_millis(50);
/// Debug programs share their cores with other tests. `bench log` has the real figure.
const LOSS_MAX: Duration = Duration::from_secs(1);

struct Shop {
    writer: Option<Writer>,
    database: Database,
    storage: Storage,
    lab: Lab,
}

impl Shop {
    fn open(version: Postgres, schedule: &str) -> Option<Self> {
        let host = HostOptions { state_disk_mib: Some(3072), ..HostOptions::default() };
        let mut lab = harness::has_containers().then(|| harness::lab_on(host, &[])).flatten()?;
        let storage = Storage::start(&lab).unwrap()?;
        lab.form_swarm(1, WORKERS.len()).unwrap();
        storage.set_up(&lab).unwrap();
        let database = Database::deploy(&lab, version, schedule).unwrap();
        Some(Self { writer: None, database, storage, lab })
    }

    fn manager(&self) -> &Node {
        self.lab.node(self.database.manager)
    }

    /// Begins to write to an empty table. Returns the nodes of the database and of its receiver.
    fn write(&mut self) -> [usize; 2] {
        self.database.query(&self.lab, "TRUNCATE notes").unwrap();
        let receiver = self.database.wait_for_log(&self.lab).unwrap();
        self.database.start_load(&self.lab).unwrap();
        self.writer = Some(self.database.start_writer(&self.lab, WRITE_PERIOD));
        self.wait_for_rows();
        let place = self.database.place(&self.lab).unwrap();
        assert_ne!(place, receiver);
        [place, receiver]
    }

    /// Waits for more rows than a restore may lose.
    fn wait_for_rows(&self) {
        let later = Instant::now() + 3 * LOSS_MAX;
        wait_ok("rows", || self.writer.as_ref().unwrap().check_confirmed(later));
    }

    fn stop_writer(&mut self) {
        self.writer.as_mut().unwrap().stop();
    }

    fn lose(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| cut_power(&mut self.lab, *node).unwrap());
        self.stop_writer();
        wait_until("the loss", || {
            let states = self.manager().try_run("node ls --format {{.Status}}")?;
            Ok(states.matches("Down").count() == nodes.len())
        });
    }

    fn regain(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| restore_power(&mut self.lab, *node).unwrap());
        self.lab.wait_nodes_ready(WORKERS.len() + 1);
    }

    fn restore(&self, flags: &str) -> String {
        let finished = self.manager().finish(&format!("service restore --yes {flags}"), "");
        assert_eq!(finished.code, 0, "{}", finished.text());
        finished.errors
    }

    fn rows(&self) -> BTreeSet<u64> {
        self.database.checked_rows(&self.lab).unwrap()
    }

    /// The rows are a prefix of those that were sent, and lack at most that time.
    fn check(&self, event: &str, loss_max: Duration) {
        let lost = lost_time(&self.writer.as_ref().unwrap().writes(), &self.rows()).unwrap();
        println!("{:?}: {event} has cost {lost:.1?}", self.database.version);
        assert!(lost <= loss_max, "{event} has cost {lost:?}");
    }

    /// Returns the last row, once the repository has it.
    fn wait_for_upload(&self) -> u64 {
        let writes = self.writer.as_ref().unwrap().writes();
        let now = Timestamp::now();
        wait_until("an upload", || {
            Ok(self.database.log_ends(&self.lab)?.iter().any(|end| *end > now))
        });
        writes.iter().rfind(|write| write.error.is_none()).unwrap().row
    }
}

fn survives_power_cuts(version: Postgres) {
    let Some(mut shop) = Shop::open(version, "every=1h") else { return };
    for event in ["the loss of its node", "a second loss"] {
        let [place, _] = shop.write();
        shop.lose(&[place]);
        let printed = shop.restore(SERVICE);
        assert!(printed.contains("with all commits until"), "{printed}");
        shop.check(event, LOSS_MAX);
        shop.regain(&[place]);
    }

    let [place, receiver] = shop.write();
    cut_power(&mut shop.lab, receiver).unwrap();
    wait_until("another receiver", || Ok(shop.database.wait_for_log(&shop.lab)? != receiver));
    shop.wait_for_rows();
    assert!(shop.writer.as_ref().unwrap().writes().iter().all(|write| write.error.is_none()));
    shop.regain(&[receiver]);
    shop.lose(&[place]);
    shop.restore(SERVICE);
    shop.check("the loss of the receiver, and then of its node", LOSS_MAX);
    shop.regain(&[place]);

    shop.manager().run(&format!("service update --backup every=2m {SERVICE}"));
    let both = shop.write();
    let uploaded = shop.wait_for_upload();
    shop.lose(&both);
    shop.restore(SERVICE);
    shop.check("the loss of both nodes", Duration::MAX);
    assert!(shop.rows().contains(&uploaded));
    shop.regain(&both);

    shop.manager().run("backup run");
    shop.write();
    let uploaded = shop.wait_for_upload();
    (0..=WORKERS.len()).for_each(|node| cut_power(&mut shop.lab, node).unwrap());
    shop.stop_writer();
    let [manager, worker] = [(); 2].map(|()| shop.lab.add_node().unwrap());
    [manager, worker].into_iter().for_each(|node| _ = shop.lab.node(node).start_daemon().unwrap());
    shop.database.manager = manager;
    let address = shop.manager().address();
    let from = format!("{} {}", shop.storage.address, shop.storage.flags());
    shop.manager().run(&format!("restore --from {from} --advertise-addr {address}"));
    let token = shop.manager().run("join-token -q worker");
    shop.lab.node(worker).run(&format!("join --token {} {address}", token.trim()));
    shop.restore("--lost");
    shop.check("the loss of all machines", Duration::MAX);
    assert!(shop.rows().contains(&uploaded));
}

fn survives_operations(version: Postgres) {
    let Some(mut shop) = Shop::open(version, "every=1h") else { return };
    let [place, receiver] = shop.write();
    let node = shop.lab.node(receiver);
    let frozen = node.pids_of("pg_receivewal").unwrap()[0];
    node.signal(frozen, harness::Signal::STOP).unwrap();
    wait_until("its replacement", || Ok(!node.pids_of("pg_receivewal")?.contains(&frozen)));
    let receiver = shop.database.wait_for_log(&shop.lab).unwrap();
    let filler = shop.lab.node(receiver).state_dir().join("filler");
    // The file keeps the blocks that it has got.
    harness::run(std::process::Command::new("fallocate").arg("--length=3G").arg(&filler))
        .unwrap_err();
    wait_until("another receiver", || Ok(shop.database.wait_for_log(&shop.lab)? != receiver));
    assert!(shop.writer.as_ref().unwrap().writes().iter().all(|write| write.error.is_none()));
    std::fs::remove_file(filler).unwrap();

    let moving = format!("volume move shop_data --to {}", shop.lab.node(receiver).name());
    wait_ok("room for the move", || shop.manager().try_run(&moving));
    shop.wait_for_rows();
    shop.database.wait_for_log(&shop.lab).unwrap();
    assert_ne!(shop.database.place(&shop.lab).unwrap(), place);
    shop.wait_for_rows();
    shop.lose(&[receiver]);
    shop.restore(SERVICE);
    shop.check("a full disk, a move and a loss", LOSS_MAX);
    shop.regain(&[receiver]);

    let before = shop.rows();
    shop.database.release(&shop.lab, 2).unwrap();
    shop.database.query(&shop.lab, "DELETE FROM notes").unwrap();
    let mut rollback = shop.manager().ctl_command(&["rollback", "--data", "--yes"]);
    harness::run(rollback.current_dir(&shop.database.dir)).unwrap();
    assert_eq!(shop.rows(), before);
    let [place, _] = shop.write();
    shop.lose(&[place]);
    shop.restore(SERVICE);
    shop.check("a loss after `rollback --data`", LOSS_MAX);
    shop.regain(&[place]);

    // The client's node no longer reaches the database either.
    shop.manager().run(&format!("service update --backup every=1h,failover=2m {SERVICE}"));
    let [place, _] = shop.write();
    shop.lab.node(place).unplug().unwrap();
    shop.stop_writer();
    wait_until("the end of its lease", || Ok(shop.lab.node(place).pids_of("postgres")?.is_empty()));
    wait_until("the failover", || Ok(shop.database.place(&shop.lab)? != place));
    shop.lab.node(place).plug().unwrap();
    shop.check("a partition", LOSS_MAX);
    shop.database.wait_for_log(&shop.lab).unwrap();
    shop.manager().run(&format!("backup test-restore {SERVICE}"));
}

fn returns_to_any_time(version: Postgres) {
    let Some(mut shop) = Shop::open(version, "every=1h") else { return };
    let too_early = Timestamp::now() - Duration::from_hours(1);
    shop.write();
    let start = Timestamp::now();
    shop.wait_for_rows();
    shop.database.query(&shop.lab, "SELECT pg_switch_wal()").unwrap();
    shop.manager().run(&format!("backup run {SERVICE}"));
    shop.wait_for_rows();
    shop.stop_writer();
    let length = usize::try_from(start.duration_until(Timestamp::now()).as_micros()).unwrap();
    let mut random = Random::new(133);
    for _ in 0..10 {
        let time = start + Duration::from_micros(random.below(length) as u64);
        let expected = shop.database.rows_until(&shop.lab, time).unwrap();
        assert_eq!(shop.database.rows_of_copy(&shop.lab, time).unwrap(), expected, "{time:?}");
    }

    let all = shop.rows();
    shop.database.query(&shop.lab, "CREATE DATABASE other").unwrap();
    let [before, too_early, future] =
        [Timestamp::now(), too_early, Timestamp::now() + Duration::from_hours(1)]
            .map(|time| format!("--time {time} {SERVICE}"));
    shop.database.query(&shop.lab, "DROP DATABASE other").unwrap();
    shop.database.query(&shop.lab, "DELETE FROM notes").unwrap();
    for outside in [too_early, future] {
        shop.manager()
            .refuses(&format!("service restore --yes {outside}"), "periods that can return");
    }
    for _ in 0..2 {
        assert!(shop.rows().is_empty());
        shop.restore(&before);
        assert_eq!(shop.rows(), all);
        shop.manager().run(&format!("exec {SERVICE} psql --command= other"));
        shop.database.query(&shop.lab, "DELETE FROM notes").unwrap();
    }

    // No commit lies between the snapshot and the mistake.
    shop.database.wait_for_log(&shop.lab).unwrap();
    shop.manager().run(&format!("backup run {SERVICE}"));
    shop.database.query(&shop.lab, "SELECT pg_sleep(1)").unwrap();
    let before = Timestamp::now();
    shop.database.query(&shop.lab, "DROP DATABASE other").unwrap();
    shop.restore(&format!("--time {before} {SERVICE}"));
    assert!(shop.rows().is_empty());
    shop.manager().run(&format!("exec {SERVICE} psql --command= other"));
}

#[test]
fn version_15_survives_power_cuts() {
    survives_power_cuts(Postgres::Debian15);
}

#[test]
fn version_18_survives_power_cuts() {
    survives_power_cuts(Postgres::Conda18);
}

#[test]
fn version_15_survives_operations() {
    survives_operations(Postgres::Debian15);
}

#[test]
fn version_18_survives_operations() {
    survives_operations(Postgres::Conda18);
}

#[test]
fn version_15_returns_to_any_time() {
    returns_to_any_time(Postgres::Debian15);
}

#[test]
fn version_18_returns_to_any_time() {
    returns_to_any_time(Postgres::Conda18);
}
