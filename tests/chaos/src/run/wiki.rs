//! An author who edits the files of the stack `wiki`, and sends them with `swarmctl deploy`.
//!
//! Each *edition* changes all files, adds one and removes one. Its number is in each file and in a
//! variable of the service, so a task can tell whether its files belong to its own deployment. For
//! every second edition, the connection ends in the middle of the largest file. Between two
//! editions, the author visits the task, and lets it write rows into the same volume.
//!
//! The task does not report to the witness. That would take placeholders in its variables, which
//! Compose's rules do not expand.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _};
use std::net::{Shutdown, SocketAddr};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::{Random, TIMEOUT};

use super::application::{WAIT_FLAG, WORK_TIMEOUT};
use super::clients;
use super::cluster::Cluster;
use crate::history::WikiVisit;

/// Where sent files wait for their volumes, in the state of a node. They stay for 35 days if the
/// volumes move away during a deployment, which the managers then refuse.
pub(super) const WAITING: [&str; 2] =
    ["volumes/.waiting/wiki.dir.data", "volumes/.waiting/wiki.files"];
const PORT: u16 = 8081;
const EDITION_PAUSE: Duration = Duration::from_secs(6);
const VISIT_PAUSE: Duration = Duration::from_millis(500);
const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);
const LARGE_FILE_BYTES: usize = 512 << 10;
/// An interrupted connection carries at least all requests that precede the files.
const CUT_BYTES_MIN: usize = 64 << 10;

pub(super) struct Author<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    random: Random,
    edition: u64,
    row: u64,
}

impl<'a> Author<'a> {
    /// Deploys the first edition.
    pub(super) fn install(cluster: &'a Cluster) -> Result<Self> {
        let random = Random::new(cluster.history().schedule.seed);
        let mut author =
            Self { cluster, dir: cluster.dir.join("wiki"), random, edition: 0, row: 0 };
        fs::create_dir_all(author.dir.join("data/pages"))?;
        fs::write(author.dir.join("compose.yaml"), include_str!("wiki.yaml"))?;
        cluster.retry(TIMEOUT, || author.publish_and_verify())?;
        for node in cluster.lab().nodes() {
            let waits = WAITING.iter().any(|path| node.state_dir().join(path).exists());
            ensure!(!waits, "files still wait on {} after the first deployment", node.name());
        }
        Ok(author)
    }

    /// Works until `is_over` is set. Faults and moves of the volumes can make each step fail.
    pub(super) fn run(&mut self, is_over: &AtomicBool) {
        let mut next_edition_at = Instant::now();
        while !is_over.load(Ordering::Relaxed) {
            if next_edition_at <= Instant::now() {
                let is_complete = self.edition.is_multiple_of(2);
                let result = if is_complete { self.publish("--detach") } else { self.interrupt() };
                let outcome = match result {
                    Ok(()) if is_complete => "deployed".to_owned(),
                    Ok(()) => "interrupted".to_owned(),
                    Err(error) => format!("{error:#}"),
                };
                self.cluster.print(&format!("edition {} of the wiki: {outcome}", self.edition));
                next_edition_at = Instant::now() + EDITION_PAUSE;
            }
            drop(self.visit());
            std::thread::sleep(VISIT_PAUSE);
        }
    }

    /// After the faults, each step must succeed, and nothing that they have left may be a conflict.
    pub(super) fn finish(&mut self) -> Result<()> {
        let cluster = self.cluster;
        cluster.retry(TIMEOUT, || self.interrupt())?;
        cluster.retry(TIMEOUT, || self.visit())?;
        cluster.retry(TIMEOUT, || self.publish_and_verify())
    }

    fn publish_and_verify(&mut self) -> Result<()> {
        let cluster = self.cluster;
        self.publish(WAIT_FLAG)?;
        let served = cluster.retry(WORK_TIMEOUT, || self.visit())?;
        ensure!(served == self.edition, "edition {served} runs instead of {}", self.edition);
        Ok(())
    }

    fn publish(&mut self, flags: &str) -> Result<()> {
        self.edit()?;
        let socket = self.manager_socket()?;
        self.deploy(&socket, flags)
    }

    /// Deploys through a connection that ends early. Fails if the command does not get that far.
    fn interrupt(&mut self) -> Result<()> {
        self.edit()?;
        let manager = self.manager_socket()?;
        let limit = (CUT_BYTES_MIN + self.random.below(LARGE_FILE_BYTES / 3)) as u64;
        let socket = self.cluster.dir.join(format!("wiki-{}.sock", self.edition));
        let listener = UnixListener::bind(&socket)?;
        listener.set_nonblocking(true)?;
        self.cluster.history().wiki.interrupted.insert(self.edition);
        let is_cut = AtomicBool::new(false);
        let deployed = std::thread::scope(|scope| {
            let command = scope.spawn(|| self.deploy(&socket, "--detach"));
            while !command.is_finished() {
                if let Ok((client, _address)) = listener.accept() {
                    scope.spawn(|| {
                        if relay(client, &manager, limit).is_ok_and(|sent| sent == limit) {
                            is_cut.store(true, Ordering::Relaxed);
                        }
                    });
                }
                std::thread::sleep(ACCEPT_INTERVAL);
            }
            command.join().expect("the command does not panic")
        });
        if deployed.is_ok() {
            let problem = format!("edition {} was deployed without its files", self.edition);
            self.cluster.history().broken_promises.push((self.cluster.clock.now(), problem));
        }
        if is_cut.into_inner() { Ok(()) } else { deployed }
    }

    /// Writes the next edition, whose number is the first and the last line of each file.
    fn edit(&mut self) -> Result<()> {
        self.edition += 1;
        let edition = self.edition;
        let pages = self.dir.join("data/pages");
        fs::remove_dir_all(&pages)?;
        fs::create_dir(&pages)?;
        // Compression cannot halve random letters.
        let letters: Vec<char> = ('a'..='z').collect();
        let large: String =
            (0..LARGE_FILE_BYTES).map(|_| letters[self.random.below(letters.len())]).collect();
        let files: [(PathBuf, &str); WikiVisit::FILES] = [
            (self.dir.join("title"), "title"),
            (pages.join("index"), "index"),
            (pages.join("large"), large.as_str()),
            (pages.join(format!("news-{edition}")), "news"),
        ];
        for (path, text) in files {
            fs::write(path, format!("{edition}\n{text}\n{edition}\n"))?;
        }
        Ok(fs::write(self.dir.join(".env"), format!("EDITION={edition}\n"))?)
    }

    fn manager_socket(&mut self) -> Result<PathBuf> {
        let first = self.random.below(self.cluster.addresses.len());
        let (manager, _nodes) = self.cluster.list_nodes(first)?;
        Ok(self.cluster.lab().node(manager).socket())
    }

    fn deploy(&self, socket: &Path, flags: &str) -> Result<()> {
        let line =
            format!("-H unix://{} deploy -q --resolve-image changed {flags}", socket.display());
        self.cluster.ctl_in(WORK_TIMEOUT, &self.dir, &line)
    }

    /// Writes a row, and records what the task has. Returns the edition of its deployment.
    fn visit(&mut self) -> Result<u64> {
        let cluster = self.cluster;
        let node = self.random.below(cluster.addresses.len());
        let address = SocketAddr::new(cluster.addresses[node], PORT);
        self.row += 1;
        clients::request_at(address, &format!("write {}", self.row))?;
        cluster.history().wiki.rows.insert(self.row);

        let at = cluster.clock.now();
        let response = clients::request_at(address, "files")?;
        let mut lines = response.lines();
        let mut next_line =
            || lines.next().with_context(|| format!("a short response: {response}"));
        let editions = |line: &str| line.split(' ').map(|word| word.parse().ok()).collect();
        let edition = next_line()?.parse()?;
        let files_at_start = editions(next_line()?);
        let files = editions(next_line()?);
        let rows: BTreeSet<u64> =
            lines.filter_map(|line| line.strip_suffix('.')?.parse().ok()).collect();
        let absent_rows = (1..=self.row).filter(|row| !rows.contains(row)).collect();
        let visit = WikiVisit { at, edition, files_at_start, files, absent_rows };
        cluster.history().wiki.visits.push(visit);
        Ok(edition)
    }
}

/// Connects a client to a daemon until the client has sent `limit` bytes. Returns their number.
fn relay(client: UnixStream, socket: &Path, limit: u64) -> io::Result<u64> {
    let daemon = UnixStream::connect(socket)?;
    daemon.set_write_timeout(Some(WORK_TIMEOUT))?;
    let close = || {
        for stream in [&client, &daemon] {
            drop(stream.shutdown(Shutdown::Both)); // Its peer may have closed it already.
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            drop(io::copy(&mut &daemon, &mut &client)); // The client notices a lost response.
            close();
        });
        let sent = io::copy(&mut (&client).take(limit), &mut &daemon);
        close();
        sent
    })
}
