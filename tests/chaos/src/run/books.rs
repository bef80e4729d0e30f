//! A team that releases the stack `books`, which has a database, a migration and a web service.
//!
//! An operator and a deployer take turns, and do not wait for each other. Each release has a higher
//! version. Its migration writes the row `begin VERSION` to the database, and `schema VERSION` if it
//! succeeds. The database is thus the record of all migrations, because a deployer's containers
//! cannot mount the witness.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::{Random, TIMEOUT};

use super::application::{WAIT_FLAG, WORK_TIMEOUT};
use super::clients;
use super::cluster::Cluster;
use crate::history::MigrationRow;

const PORT: u16 = 8082;
const TURN_PAUSE: Duration = Duration::from_secs(8);
const VISIT_PAUSE: Duration = Duration::from_millis(500);

/// The behavior of a migration. `chaos-app` receives the name of the variant.
#[derive(Clone, Copy, Debug)]
enum Migration {
    Works,
    Fails,
    /// It outlasts the next turn, and then fails.
    Hangs,
    /// It is that of an old commit, and refuses the newer schema.
    Outdated,
}

#[derive(Clone, Copy, Debug)]
enum Turn {
    Release(Migration),
    /// A working release that also replaces the task of the database.
    ReleaseWithDatabase,
    /// Deploys the last file again.
    Retry,
    Rollback,
}

const TURNS: [Turn; 7] = [
    Turn::Release(Migration::Works),
    Turn::Release(Migration::Fails),
    Turn::Release(Migration::Hangs),
    Turn::Release(Migration::Outdated),
    Turn::ReleaseWithDatabase,
    Turn::Retry,
    Turn::Rollback,
];

pub(super) struct Team<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    random: Random,
    turn: u64,
    /// The version in the file.
    version: u64,
    database_version: u64,
}

impl<'a> Team<'a> {
    /// Deploys the first release.
    pub(super) fn install(cluster: &'a Cluster) -> Result<Self> {
        let random = Random::new(cluster.history().schedule.seed);
        let dir = cluster.dir.join("books");
        std::fs::create_dir(&dir)?;
        let mut team = Self { cluster, dir, random, turn: 0, version: 0, database_version: 0 };
        cluster.retry(TIMEOUT, || team.complete(Turn::Release(Migration::Works)))?;
        Ok(team)
    }

    /// Works until `is_over` is set. Faults and unfinished releases can make each turn fail.
    pub(super) fn run(&mut self, is_over: &AtomicBool) {
        let mut next_turn_at = Instant::now();
        while !is_over.load(Ordering::Relaxed) {
            if next_turn_at <= Instant::now() {
                let turn = TURNS[self.random.below(TURNS.len())];
                let result = self.take(turn, "--detach");
                let outcome =
                    result.map_or_else(|error| format!("{error:#}"), |()| "stored".to_owned());
                self.cluster.print(&format!("{turn:?} of books {}: {outcome}", self.version));
                next_turn_at = Instant::now() + TURN_PAUSE;
            }
            drop(self.visit());
            std::thread::sleep(VISIT_PAUSE);
        }
    }

    /// Whatever the faults have left, a release must succeed, and so must the rollback of the next
    /// one, whose schema the earlier migration would refuse. Then records all migrations.
    pub(super) fn finish(&mut self) -> Result<()> {
        let cluster = self.cluster;
        cluster.retry(TIMEOUT, || {
            let earlier = self.complete(Turn::ReleaseWithDatabase)?;
            let later = self.complete(Turn::Release(Migration::Works))?;
            let restored = self.complete(Turn::Rollback)?;
            let served = [earlier, later, restored];
            let expected = [self.version - 1, self.version, self.version - 1];
            ensure!(served == expected, "the versions {served:?} ran instead of {expected:?}");
            Ok(())
        })?;
        let response = cluster.retry(WORK_TIMEOUT, || self.request("rows"))?;
        cluster.history().books.rows = Some(response.lines().filter_map(parse_row).collect());
        Ok(())
    }

    /// Waits for the result of a turn, and returns the version that then answers.
    fn complete(&mut self, turn: Turn) -> Result<u64> {
        let cluster = self.cluster;
        self.take(turn, &format!("--wait {WAIT_FLAG}"))?;
        cluster.retry(WORK_TIMEOUT, || self.visit())
    }

    fn take(&mut self, turn: Turn, flags: &str) -> Result<()> {
        let mut command = "stack deploy --resolve-image changed";
        match turn {
            Turn::Release(migration) => self.write_release(migration)?,
            Turn::ReleaseWithDatabase => {
                self.database_version += 1;
                self.write_release(Migration::Works)?;
            }
            Turn::Retry => {}
            Turn::Rollback => command = "rollback",
        }
        let user = self.next_user()?;
        self.cluster.ctl_in(WORK_TIMEOUT, &self.dir, &format!("{user} {command} -q {flags} books"))
    }

    fn write_release(&mut self, migration: Migration) -> Result<()> {
        self.version += 1;
        let text = include_str!("books.yaml")
            .replace("$VERSION", &self.version.to_string())
            .replace("$DATABASE", &self.database_version.to_string())
            .replace("$PORT", &PORT.to_string())
            .replace("$BEHAVIOR", &format!("{migration:?}"));
        Ok(std::fs::write(self.dir.join("compose.yaml"), text)?)
    }

    /// The flag with which the next user connects. The deployer always gets a new key, because a
    /// rotation of the CA ends all earlier ones.
    fn next_user(&mut self) -> Result<String> {
        let cluster = self.cluster;
        self.turn += 1;
        let (manager, _nodes) = cluster.list_nodes(self.random.below(cluster.addresses.len()))?;
        if !self.turn.is_multiple_of(2) || !super::deployer::is_possible() {
            let socket = cluster.lab().node(manager).socket();
            return Ok(format!("-H unix://{}", socket.display()));
        }
        // A swarm has a limited number of clients. A fault can keep this one, or have prevented it.
        drop(cluster.ctl(manager, &format!("client rm books-{}", self.turn - 2)));
        let key = format!("books-{}", self.turn);
        let file = format!("{}/{key}.context", self.dir.display());
        let grants = format!("--allow image=localhost/local --allow port={PORT} --allow managers");
        let role = format!("--role deployer --stack books {grants}");
        cluster.ctl(manager, &format!("client create {role} --output {file} {key}"))?;
        cluster.ctl_in(WORK_TIMEOUT, &self.dir, &format!("context import {key} {file}"))?;
        Ok(format!("--context {key}"))
    }

    /// Records the version of the web service, whose page is `Books VERSION ok`.
    fn visit(&mut self) -> Result<u64> {
        let page = self.request("page")?;
        let version = page.split(' ').nth(1).context("the page has no version")?.parse()?;
        self.cluster.history().books.served.entry(version).or_insert(self.cluster.clock.now());
        Ok(version)
    }

    fn request(&mut self, line: &str) -> Result<String> {
        let addresses = &self.cluster.addresses;
        let address = addresses[self.random.below(addresses.len())];
        clients::request_at(SocketAddr::new(address, PORT), line)
    }
}

/// `None` for a row that a fault has torn.
fn parse_row(line: &str) -> Option<MigrationRow> {
    match line.strip_suffix('.')?.split_once(' ')? {
        ("begin", version) => version.parse().ok().map(MigrationRow::Begin),
        ("schema", version) => version.parse().ok().map(MigrationRow::Schema),
        _ => None,
    }
}
