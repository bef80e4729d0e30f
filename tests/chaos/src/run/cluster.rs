//! The lab that all threads of a run share, and calls to its daemons with timeouts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use harness::authority::Authority;
use harness::nat::{Nat, PRIVATE_ADDRESS};
use harness::site::Site;
use harness::{Lab, LabOptions, Namespace, Programs, docker, http, words};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde_json::Value;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::installation;
use super::witness::{Clock, Witness, node_index};
use crate::history::{History, Subject, node_name};
use crate::schedule::Schedule;

const MANAGERS: usize = 3;
const ROUTE_HOST: &str = Subject::Shop.keyword();
const STATE_DISK_MIB: u32 = 512;
/// The image of the example `postgres-cluster` needs most of it.
const LARGE_STATE_DISK_MIB: u32 = 3072;
/// Timeout of a read through Docker's API.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of other calls that wait for no task.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Cluster {
    /// Records when containers start and end. Dropped before the lab, which contains its socket.
    pub(super) witness: Witness,
    /// The ACME server that issues the certificate of `site`.
    authority: Option<Authority>,
    /// The route of the web service.
    pub(super) site: Site,
    /// Switching a node on or off needs the write lock, so drop read guards before calling daemons.
    lab: RwLock<Lab>,
    /// The network namespace with the bridge that connects the nodes.
    pub(super) hub: Namespace,
    /// The index of the worker behind NAT, if there is one, and its router.
    home: Option<(usize, Namespace)>,
    pub(super) dir: PathBuf,
    pub(super) addresses: Vec<IpAddr>,
    /// The reason why this host cannot give each node its own disk, or `None` if they have disks.
    pub(super) why_no_own_disks: Option<String>,
    pub(super) clock: Clock,
    history: Mutex<History>,
    roles: Mutex<Roles>,
    is_aborted: Arc<AtomicBool>,
}

/// The last known roles of the nodes, and the other state that faults and commands share.
#[derive(Default)]
pub(super) struct Roles {
    pub(super) managers: Vec<usize>,
    pub(super) leader: usize,
    /// The node of PostgreSQL's leader, in a run with that application.
    pub(super) database: Option<usize>,
    /// Nodes that the simulated administrator has removed, or has begun to.
    pub(super) absent: BTreeSet<usize>,
    pub(super) full_disks: BTreeSet<usize>,
    /// Nodes that advertise their second address.
    pub(super) readdressed: BTreeSet<usize>,
    /// Whether the database's volume is being moved or its disk is lost, which must not overlap.
    pub(super) is_volume_busy: bool,
}

/// A node as a manager lists it.
pub(super) struct ListedNode {
    pub(super) index: usize,
    pub(super) id: String,
    /// Whether its spec has the role of a manager. Its Raft membership follows later.
    pub(super) is_manager: bool,
    pub(super) raft: Membership,
    pub(super) is_leader: bool,
    pub(super) is_ready: bool,
    pub(super) is_active: bool,
}

/// The state of a node in the Raft group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Membership {
    NotMember,
    Unreachable,
    Reachable,
}

/// The items of a JSON array, or none for any other value.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The content of a JSON string, or an empty text for any other value.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// From now on, SIGINT and SIGTERM only set this flag. It ends the run, so that the lab is removed.
pub(crate) fn abort_on_signals() -> Result<Arc<AtomicBool>> {
    let is_aborted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_aborted))?;
    }
    Ok(is_aborted)
}

impl Cluster {
    /// Forms a swarm.
    pub(super) fn start(schedule: &Schedule) -> Result<Self> {
        let is_aborted = abort_on_signals()?;
        let mut options = LabOptions::new(Programs::find()?);
        let is_large = schedule.tests_postgres();
        options.host.state_disk_mib =
            Some(if is_large { LARGE_STATE_DISK_MIB } else { STATE_DISK_MIB });
        let why_no_own_disks = options.host.unavailable();
        if why_no_own_disks.is_some() {
            options.host.state_disk_mib = None;
        }
        let mut lab = Lab::new(options)?;
        let hub = Namespace::open(lab.hub().path())?;
        let workers = schedule.nodes.saturating_sub(MANAGERS);
        let home = hub.inside(|| form_swarm(&mut lab, workers, schedule))?;
        for node in 0..MANAGERS + workers {
            super::machine::start_firewall(&lab, node)?;
        }
        let authority = Authority::start(&lab, &[ROUTE_HOST], lab.node(0).address())?;
        Ok(Self {
            site: Site::https(ROUTE_HOST, &authority.root)?,
            authority: Some(authority),
            home,
            why_no_own_disks,
            history: Mutex::new(History { schedule: schedule.clone(), ..History::default() }),
            ..Self::new(lab, MANAGERS, is_aborted)?
        })
    }

    /// Takes a lab whose nodes have their own disks, and whose site has no TLS.
    pub(super) fn new(lab: Lab, managers: usize, is_aborted: Arc<AtomicBool>) -> Result<Self> {
        let clock = Clock::default();
        Ok(Self {
            site: Site::http(ROUTE_HOST),
            authority: None,
            witness: Witness::start(&lab.dir().join("witness"), clock.clone())?,
            hub: Namespace::open(lab.hub().path())?,
            home: None,
            dir: lab.dir().to_owned(),
            addresses: lab.nodes().iter().map(harness::Node::address).collect(),
            lab: RwLock::new(lab),
            why_no_own_disks: None,
            clock,
            history: Mutex::default(),
            roles: Mutex::new(Roles { managers: (0..managers).collect(), ..Roles::default() }),
            is_aborted,
        })
    }

    pub(super) fn authority(&self) -> Result<&Authority> {
        self.authority.as_ref().context("this run has no ACME server")
    }

    pub(super) fn lab(&self) -> RwLockReadGuard<'_, Lab> {
        self.lab.read()
    }

    pub(super) fn lab_mut(&self) -> RwLockWriteGuard<'_, Lab> {
        self.lab.write()
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    pub(super) fn roles(&self) -> MutexGuard<'_, Roles> {
        self.roles.lock()
    }

    pub(super) fn nodes(&self) -> std::ops::Range<usize> {
        0..self.addresses.len()
    }

    pub(super) fn is_behind_nat(&self, node: usize) -> bool {
        self.home.as_ref().is_some_and(|(index, _router)| *index == node)
    }

    pub(super) fn print(&self, line: &str) {
        println!("{:6.1} s  {line}", self.clock.now().as_secs_f64());
    }

    /// Returns the value of a result. An error is recorded, and fails the checker `convergence`.
    pub(super) fn record_error<T>(&self, subject: &str, result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            let problem = format!("{subject}: {error:#}");
            self.history().end.unsettled.push(problem);
        }
        result.ok()
    }

    pub(super) fn abort(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
    }

    pub(super) fn ensure_not_aborted(&self) -> Result<()> {
        ensure!(!self.is_aborted.load(Ordering::Relaxed), "interrupted");
        Ok(())
    }

    /// Repeats an attempt until it succeeds. After the limit, returns its last error.
    pub(super) fn retry<T>(
        &self,
        limit: Duration,
        mut attempt: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let start = Instant::now();
        loop {
            self.ensure_not_aborted()?;
            let result = attempt();
            if result.is_ok() || start.elapsed() > limit {
                return result;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Runs `swarmctl` with the words of a line. A warning about stale data counts as an error.
    pub(super) fn ctl(&self, node: usize, line: &str) -> Result<String> {
        self.ctl_within(CALL_TIMEOUT, node, line)
    }

    pub(super) fn ctl_within(&self, limit: Duration, node: usize, line: &str) -> Result<String> {
        let swarmctl = self.lab().node(node).ctl_command(&words(line));
        let output = Command::new("timeout")
            .args(["--foreground", "--signal=KILL"])
            .arg(limit.as_secs().to_string())
            .arg(swarmctl.get_program())
            .args(swarmctl.get_args())
            .output()
            .context("failed to run timeout")?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        let name = node_name(node);
        let status = output.status;
        ensure!(
            status.success() && !errors.contains("the data can be old"),
            "`{line}` on {name}: {status}: {} {}",
            printed.trim(),
            errors.trim()
        );
        Ok(printed)
    }

    /// Runs `swarmctl` as a user whose home and project are `dir`. The line selects the daemon.
    pub(super) fn ctl_in(&self, limit: Duration, dir: &Path, line: &str) -> Result<()> {
        let mut command = Command::new("timeout");
        command.args(["--foreground", "--signal=KILL", &limit.as_secs().to_string()]);
        command.arg(&self.lab().programs().swarmctl).args(words(line));
        harness::run(command.env_clear().env("HOME", dir).current_dir(dir)).map(drop)
    }

    /// Calls Docker's API, for example `POST /configs/create`. `null` is an empty body.
    pub(super) fn call_docker(&self, node: usize, call: &str, body: &Value) -> Result<Value> {
        self.send_request(node, call, body)
            .with_context(|| format!("{call} on {}", node_name(node)))
    }

    fn send_request(&self, node: usize, call: &str, body: &Value) -> Result<Value> {
        let lab = self.lab();
        ensure!(lab.node(node).is_on(), "the node has no power");
        let socket = docker::socket(lab.node(node));
        drop(lab);
        let stream = UnixStream::connect(socket)?;
        let is_read = call.starts_with("GET");
        stream.set_read_timeout(Some(if is_read { READ_TIMEOUT } else { CALL_TIMEOUT }))?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = http::send(stream, &docker::http::encode(call, body.as_bytes()))?;
        let status = response.status;
        ensure!(status < 400, "{status} {}", response.text().trim()); // HTTP errors start at 400.
        if response.body.is_empty() {
            return Ok(Value::Null);
        }
        response.json()
    }

    pub(super) fn get(&self, node: usize, path: &str) -> Result<Value> {
        self.call_docker(node, &format!("GET /{path}"), &Value::Null)
    }

    /// Stores the spec of an object of Docker's API. Fails if its version has changed meanwhile.
    pub(super) fn update(&self, manager: usize, collection: &str, object: &Value) -> Result<()> {
        let id = text(&object["ID"]);
        let version = &object["Version"]["Index"];
        let call = format!("POST /{collection}/{id}/update?version={version}");
        self.call_docker(manager, &call, &object["Spec"]).map(drop)
    }

    /// Returns a manager with a quorum and its list of nodes, and updates [`Roles::managers`].
    /// Tries the managers in the order of their indexes, starting at `first` and wrapping around.
    pub(super) fn list_nodes(&self, first: usize) -> Result<(usize, Vec<ListedNode>)> {
        let mut managers = self.roles().managers.clone();
        managers.sort_by_key(|manager| (*manager < first, *manager));
        let mut last_error = anyhow!("no node is a manager");
        for manager in managers {
            match self.get(manager, "nodes") {
                Ok(list) => {
                    let nodes: Vec<ListedNode> =
                        items(&list).iter().filter_map(ListedNode::parse).collect();
                    let listed_managers = nodes.iter().filter(|node| node.is_manager);
                    self.roles().managers = listed_managers.map(|node| node.index).collect();
                    return Ok((manager, nodes));
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Any manager with a quorum.
    pub(super) fn manager(&self) -> Result<usize> {
        self.list_nodes(0).map(|(manager, _)| manager)
    }
}

/// Returns the worker behind NAT, if there is one, and its router.
fn form_swarm(
    lab: &mut Lab,
    workers: usize,
    schedule: &Schedule,
) -> Result<Option<(usize, Namespace)>> {
    // With frequent snapshots, a returning manager sometimes has to catch up from one.
    let mut init_flags = vec!["--snapshot-interval", "200"];
    for _ in 0..MANAGERS + workers {
        installation::add_node(lab)?;
    }
    if !schedule.encrypts_all() {
        init_flags.push(harness::lab::NO_ENCRYPTION);
    }
    let Some(index) = schedule.node_behind_nat() else {
        return lab.form_swarm_with(MANAGERS, workers, &init_flags).map(|()| None);
    };
    init_flags.push("--mesh");
    lab.form_swarm_with(MANAGERS, workers - 1, &init_flags)?;
    let router = lab.add_router(index, Nat::RandomPorts)?;
    // The clients in the hub reach this node like all others.
    let [clients, _ipv6] = lab.outside_addresses();
    router.run(
        "nft",
        &format!("add rule router incoming ip saddr {clients} dnat to {PRIVATE_ADDRESS}"),
    )?;
    lab.node(index).start_daemon()?;
    let token = lab.node(0).try_run("join-token -q worker")?;
    lab.node(index).try_run(&format!("join --token {} {}", token.trim(), lab.node(0).address()))?;
    Ok(Some((index, router)))
}

impl ListedNode {
    fn parse(node: &Value) -> Option<Self> {
        let raft = match node["ManagerStatus"]["Reachability"].as_str() {
            None => Membership::NotMember,
            Some("reachable") => Membership::Reachable,
            Some(_) => Membership::Unreachable,
        };
        Some(Self {
            index: node_index(text(&node["Description"]["Hostname"]))?,
            id: text(&node["ID"]).to_owned(),
            is_manager: node["Spec"]["Role"] == "manager",
            raft,
            is_leader: node["ManagerStatus"]["Leader"] == true,
            is_ready: node["Status"]["State"] == "ready",
            is_active: node["Spec"]["Availability"] == "active",
        })
    }
}
