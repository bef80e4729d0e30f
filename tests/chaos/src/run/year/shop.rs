//! The application of a year: a web service, a database with backups, and a daily job.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::backups::Storage;
use harness::{Random, TIMEOUT};

use super::record;
use crate::history::{Role, Span, Time, node_name};
use crate::run::application::{FIRST_MANAGER, PROGRAM, witness_dir, witness_mount, write_secret};
use crate::run::clients::request;
use crate::run::cluster::{Cluster, Membership};
use crate::year::ForcedStop;

const DOCKERFILE: &str = "FROM scratch\nCOPY app /\nCOPY assets /\nARG VERSION\n\
                          ENV VERSION=$VERSION\nENTRYPOINT [\"/app\"]\n";
/// The new data in each image. Without a collector, it fills a disk within the first half year.
const ASSET_BYTES: usize = 1 << 20;
const REPLICAS: usize = 2;
/// A backup waits for the one before it, which may wait for a minute after a fault.
const BACKUP_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) struct Shop<'a> {
    cluster: &'a Cluster,
    storage: Storage,
    random: Random,
    version: usize,
    has_backups: bool,
    /// The rows that the database must have, and no others.
    rows: BTreeSet<u64>,
    last_row: u64,
}

impl<'a> Shop<'a> {
    pub(super) fn install(cluster: &'a Cluster, storage: Storage, seed: u64) -> Result<Self> {
        let context = cluster.dir.join("context");
        std::fs::create_dir_all(&context)?;
        std::fs::copy(cluster.lab().programs().web.with_file_name(PROGRAM), context.join("app"))?;
        std::fs::write(context.join("Dockerfile"), DOCKERFILE)?;
        let mut shop = Self {
            cluster,
            storage,
            random: Random::new(seed),
            version: 0,
            has_backups: false,
            rows: BTreeSet::new(),
            last_row: 0,
        };
        shop.command("update --route-constraint node.platform.os==linux")?;
        shop.release(0)?;
        let templates = "--env NODE={{.Node.Hostname}} --env TASK={{.Task.Name}}";
        shop.command(&format!(
            "service create -d --name tick --mode replicated-job --schedule @daily --env ROLE=Job \
             {templates} {} localhost/shop:0",
            witness_mount(cluster)
        ))?;
        shop.wait_until_served()?;
        Ok(shop)
    }

    /// Runs a command that needs a leader. An election on a busy host can make one attempt fail.
    fn command(&self, line: &str) -> Result<()> {
        let attempt = || self.cluster.ctl_within(BACKUP_TIMEOUT, FIRST_MANAGER, line).map(drop);
        attempt().or_else(|error| {
            self.cluster.print(&format!("  repeating {error:#}"));
            self.cluster.retry(TIMEOUT, || self.check_nodes())?;
            attempt()
        })
    }

    /// Builds an image, and deploys it with a new secret.
    pub(super) fn release(&mut self, version: usize) -> Result<()> {
        let context = self.cluster.dir.join("context");
        let mut assets = Vec::new();
        while assets.len() < ASSET_BYTES {
            assets.extend_from_slice(&self.random.below(usize::MAX).to_le_bytes());
        }
        std::fs::write(context.join("assets"), assets)?;
        let dir = context.display();
        let build =
            format!("build -q --build-arg VERSION={version} -t localhost/shop:{version} {dir}");
        self.cluster.ctl_within(TIMEOUT, FIRST_MANAGER, &build)?;
        write_secret(self.cluster, &version.to_string())?;
        self.version = version;
        self.deploy()
    }

    fn deploy(&self) -> Result<()> {
        let text = include_str!("shop.yaml")
            .replace("$VERSION", &self.version.to_string())
            .replace("$BACKUP", if self.has_backups { "swarm.backup: every=168h" } else { "" })
            .replace("$WITNESS", &witness_dir(self.cluster));
        let file = self.cluster.dir.join("shop.yaml");
        std::fs::write(&file, text)?;
        self.command(&format!("stack deploy shop --resolve-image changed -c {}", file.display()))
    }

    pub(super) fn begin_backups(&mut self) -> Result<()> {
        if !std::mem::replace(&mut self.has_backups, true) {
            self.command(&format!(
                "backup setup {} {}",
                self.storage.address,
                self.storage.flags()
            ))?;
        }
        Ok(())
    }

    pub(super) fn end_backups(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.has_backups, false) {
            self.deploy()?;
            self.command("backup setup --remove")?;
        }
        Ok(())
    }

    /// Polls more often than [`Cluster::retry`], whose pauses would add up over a year.
    fn wait(&self, what: &str, check: impl Fn() -> Result<()>) -> Result<()> {
        harness::eventually(what, || {
            if self.cluster.ensure_not_aborted().is_ok() {
                check()?;
            }
            Ok(true)
        })?;
        self.cluster.ensure_not_aborted()
    }

    /// Waits until the daily job has run, and the tasks of the new version have started.
    pub(super) fn wait_for_starts(&self, since: Time) -> Result<()> {
        self.wait("the containers of the day", || {
            let mut started = self.cluster.witness.all();
            started.retain(|process| process.container.start >= since);
            let count =
                |role| started.iter().filter(|process| process.container.role == role).count();
            let [runs, tasks] = [Role::Job, Role::Web].map(count);
            ensure!(runs == 1, "the job has run {runs} times");
            ensure!(tasks >= REPLICAS, "{tasks} web tasks have started");
            // The managers skip the next run unless they know by then that this one has ended.
            for job in started.iter().filter(|process| process.container.role == Role::Job) {
                let (_slot, id) = job.container.name.rsplit_once('.').context("no task ID")?;
                let task = self.cluster.get(FIRST_MANAGER, &format!("tasks/{id}"))?;
                ensure!(task["Status"]["State"] == "complete", "the job is {}", task["Status"]);
            }
            Ok(())
        })
    }

    /// Waits until all nodes are ready, and no task is missing or surplus.
    pub(super) fn wait_until_settled(&self) -> Result<()> {
        self.wait("the swarm to settle", || {
            self.check_containers()?;
            self.check_nodes()?;
            let web = self.cluster.get(FIRST_MANAGER, "services/shop_web")?;
            let update = &web["UpdateStatus"];
            ensure!(update.is_null() || update["State"] == "completed", "the update is {update}");
            Ok(())
        })
    }

    /// Waits until each node serves the present version, and the database accepts another row.
    pub(super) fn wait_until_served(&mut self) -> Result<()> {
        for address in &self.cluster.addresses {
            self.wait("the site", || {
                let page = self.cluster.site.get(*address, "/", &[])?;
                ensure!(page == format!("Web {} ok", self.version), "{address} serves {page:?}");
                Ok(())
            })?;
        }
        let row = self.write_row()?;
        self.rows.insert(row);
        self.check_rows()
    }

    fn check_containers(&self) -> Result<()> {
        let running = self.cluster.witness.running();
        for (role, expected) in [(Role::Web, REPLICAS), (Role::Database, 1)] {
            let count = running.iter().filter(|process| process.container.role == role).count();
            ensure!(count == expected, "{count} containers run as {role:?}");
        }
        Ok(())
    }

    fn check_nodes(&self) -> Result<()> {
        for node in self.cluster.list_nodes(FIRST_MANAGER)?.1 {
            let name = node_name(node.index);
            ensure!(node.is_ready, "{name} is not ready");
            ensure!(node.raft != Membership::Unreachable, "{name} is unreachable");
        }
        Ok(())
    }

    fn write_row(&mut self) -> Result<u64> {
        self.last_row += 1;
        let write = format!("write {}", self.last_row);
        self.wait("the database", || request(self.cluster, FIRST_MANAGER, &write).map(drop))?;
        Ok(self.last_row)
    }

    fn check_rows(&self) -> Result<()> {
        let text = self.cluster.retry(TIMEOUT, || request(self.cluster, FIRST_MANAGER, "rows"))?;
        let rows: BTreeSet<u64> =
            text.lines().filter_map(|line| line.strip_suffix('.')?.parse().ok()).collect();
        let missing = &self.rows - &rows;
        let surplus = &rows - &self.rows;
        ensure!(rows == self.rows, "the database lacks the rows {missing:?}, and has {surplus:?}");
        Ok(())
    }

    /// The restore must return the rows before the backup, and drop the row after it.
    pub(super) fn save_and_restore(&mut self) -> Result<()> {
        self.command("backup run shop_db")?;
        self.write_row()?;
        let start = self.cluster.clock.now();
        let restored = self.command("service restore -y shop_db");
        let span = Span::new(start, self.cluster.clock.now());
        record(self.cluster, |year| year.forced_stops.push(ForcedStop::Restore(span)));
        restored.and_then(|()| self.check_rows()).context("the restore of the last backup")
    }

    /// Prints what an administrator would look at after a failure.
    pub(super) fn print_state(&self) {
        for line in
            ["node ls", "service ps --no-trunc shop_web shop_db tick", "job ls", "backup ls"]
        {
            let output = self.cluster.ctl(FIRST_MANAGER, line);
            println!("{}", output.unwrap_or_else(|error| format!("{error:#}")));
        }
    }
}
