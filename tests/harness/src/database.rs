//! One PostgreSQL with backups, as most teams run it: the service `shop_db`.
//!
//! Its table is that of [`Writer`], and it records the time of each commit.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
pub use jiff::Timestamp;

use crate::playground::Postgres;
use crate::postgres_cluster::{PORT, Write, Writer};
use crate::{Lab, Node, run, wait_for, words};

pub const SERVICE: &str = "shop_db";
const TABLE: &str = "CREATE TABLE notes (id bigint PRIMARY KEY, text text)";
const BALANCES_AGREE: &str = "SELECT coalesce(sum(delta), 0) = ALL (SELECT sum(abalance) FROM pgbench_accounts \
                              UNION SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history";

/// The client of the database, which talks to one manager.
#[derive(Clone)]
pub struct Database {
    pub version: Postgres,
    pub dir: PathBuf,
    pub manager: usize,
}

impl Database {
    /// Deploys it on a worker of a swarm that has backups, and waits for its log.
    pub fn deploy(lab: &Lab, version: Postgres, schedule: &str) -> Result<Self> {
        let this = Self { version, dir: lab.dir().join("shop"), manager: 0 };
        lab.node(0).try_run(&format!("image load {}", version.archive()?.display()))?;
        let compose = format!(
            "services:
  db:
    image: {}
    command: -c track_commit_timestamp=on -c max_connections=150
    restart: always
    environment: {{POSTGRES_USER: app, PGUSER: app, POSTGRES_PASSWORD: horse, RELEASE: '${{RELEASE:-1}}'}}
    ports: ['{PORT}:{PORT}']
    volumes: ['data:{}']
    healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 5m}}
    deploy:
      labels: {{swarm.backup: '{schedule}'}}
      placement: {{constraints: [node.role==worker]}}
      update_config: {{monitor: 1s}}
volumes: {{data: {{}}}}
",
            version.image(),
            version.volume()
        );
        fs::create_dir(&this.dir)?;
        fs::write(this.dir.join("compose.yaml"), compose)?;
        fs::write(this.password_file(), "horse")?;
        this.release(lab, 1)?;
        this.query(lab, TABLE)?;
        this.exec(lab, "pgbench --initialize")?;
        this.wait_for_log(lab)?;
        Ok(this)
    }

    pub fn release(&self, lab: &Lab, number: u32) -> Result<String> {
        let mut deploy = self.node(lab).ctl_command(&["deploy"]);
        run(deploy.env("RELEASE", number.to_string()).current_dir(&self.dir))
    }

    fn node<'l>(&self, lab: &'l Lab) -> &'l Node {
        lab.node(self.manager)
    }

    fn password_file(&self) -> PathBuf {
        self.dir.join("password")
    }

    /// Runs a program in its container, once that is possible.
    pub fn exec(&self, lab: &Lab, line: &str) -> Result<String> {
        wait_for(line, || self.node(lab).try_run(&format!("exec {SERVICE} {line}")).map(Ok))
    }

    pub fn query(&self, lab: &Lab, statement: &str) -> Result<String> {
        query(self.node(lab), SERVICE, statement)
    }

    /// The load ends with the task.
    pub fn start_load(&self, lab: &Lab) -> Result<()> {
        let line = format!("exec -d {SERVICE} pgbench --no-vacuum --rate 30 --time 9000");
        self.node(lab).try_run(&line).map(drop)
    }

    /// Adds a row in each period, from number 1 on, through the manager's port.
    #[must_use]
    pub fn start_writer(&self, lab: &Lab, period: Duration) -> Writer {
        let address = SocketAddr::new(self.node(lab).address(), PORT);
        Writer::with_period(lab.hub(), vec![address], &self.password_file(), period)
    }

    /// The index of the node that runs it.
    pub fn place(&self, lab: &Lab) -> Result<usize> {
        let task = self.node(lab).tasks(SERVICE)?.into_iter().find(crate::Task::is_running);
        index_of(lab, &task.context("the database does not run")?.node)
    }

    /// Waits until the log is current, and returns the index of its receiver.
    pub fn wait_for_log(&self, lab: &Lab) -> Result<usize> {
        wait_for("a current log", || {
            let state = self.node(lab).try_run("backup ls --format {{.Log}}")?;
            let receiver = state.trim().strip_prefix("current, on ").context(state.clone())?;
            index_of(lab, receiver).map(Ok)
        })
    }

    /// The times until which the repository has the log of each snapshot.
    pub fn log_ends(&self, lab: &Lab) -> Result<Vec<Timestamp>> {
        let line = format!("backup ls --format {{{{.LogUntil}}}} {SERVICE}");
        self.node(lab).try_run(&line)?.split_whitespace().map(|end| Ok(end.parse()?)).collect()
    }

    /// Checks the tables, the indexes and the balances of pgbench, and returns the writer's rows.
    pub fn checked_rows(&self, lab: &Lab) -> Result<BTreeSet<u64>> {
        checked_rows(self.node(lab), SERVICE)
    }

    /// The writer's rows that were committed until then.
    pub fn rows_until(&self, lab: &Lab, time: Timestamp) -> Result<BTreeSet<u64>> {
        let statement =
            format!("SELECT id FROM notes WHERE pg_xact_commit_timestamp(xmin) <= '{time}'");
        numbers(&self.query(lab, &statement)?)
    }

    /// The writer's rows in a copy for that time.
    pub fn rows_of_copy(&self, lab: &Lab, time: Timestamp) -> Result<BTreeSet<u64>> {
        let manager = self.node(lab);
        let printed =
            manager.try_run(&format!("service restore --copy --time {time} {SERVICE}"))?;
        let copy = printed.trim();
        let target = self.version.volume();
        let image = self.version.image();
        let name = format!("old{}", time.as_microsecond());
        manager.try_run(&format!(
            "service create -d --name {name} --env PGUSER=app --backup= --volume {copy}:{target} {image}"
        ))?;
        let rows = checked_rows(manager, &name);
        manager.try_run(&format!("service rm {name}")).and(rows)
    }
}

fn index_of(lab: &Lab, name: &str) -> Result<usize> {
    lab.nodes().iter().position(|node| node.name() == name).context(name.to_owned())
}

fn query(manager: &Node, service: &str, statement: &str) -> Result<String> {
    let line = format!("exec {service} psql -h 127.0.0.1 -Atc");
    wait_for(statement, || manager.ctl(&[words(&line), vec![statement]].concat()).map(Ok))
}

fn numbers(lines: &str) -> Result<BTreeSet<u64>> {
    lines.lines().map(|line| Ok(line.parse()?)).collect()
}

fn checked_rows(manager: &Node, service: &str) -> Result<BTreeSet<u64>> {
    ensure!(query(manager, service, BALANCES_AGREE)?.trim() == "t", "the balances differ");
    manager.try_run(&format!("exec {service} pg_amcheck --install-missing --heapallindexed"))?;
    numbers(&query(manager, service, "SELECT id FROM notes")?)
}

/// The time between the last confirmed write that has survived, and the last one of all.
///
/// # Errors
/// If the rows are no prefix of those that were sent.
pub fn lost_time(writes: &[Write], rows: &BTreeSet<u64>) -> Result<Duration> {
    let last = *rows.last().context("no row has survived")?;
    ensure!(writes.iter().any(|write| write.row == last), "row {last} was never sent");
    let confirmed = writes.iter().filter(|write| write.error.is_none());
    let (kept, lost): (Vec<_>, Vec<_>) = confirmed.partition(|write| write.row <= last);
    let hole = kept.iter().find(|write| !rows.contains(&write.row));
    ensure!(hole.is_none(), "{hole:?} is missing, but row {last} is there");
    let end = |part: &[&Write]| -> Option<Instant> { Some(part.last()?.end) };
    Ok(end(&lost).zip(end(&kept)).map_or(Duration::ZERO, |(lost, kept)| lost - kept))
}

/// Switches a node off. It loses its link first, so that no one sees its connections close.
pub fn cut_power(lab: &mut Lab, index: usize) -> Result<()> {
    lab.node(index).unplug()?;
    lab.node_mut(index).power_off();
    Ok(())
}

pub fn restore_power(lab: &mut Lab, index: usize) -> Result<()> {
    lab.node(index).plug()?;
    lab.node_mut(index).power_on()?;
    lab.node(index).start_daemon().map(drop)
}
