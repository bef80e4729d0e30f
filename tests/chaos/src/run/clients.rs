//! The clients of the application and of the store, and the observer of the managers.
//!
//! A *request* goes to the application, and a *call* to the store. A call reads or writes a label
//! of the config `register`, or creates a *mark*, which is a numbered config.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::Random;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::application::{WEB_PORT, WORK_TIMEOUT, is_needed_volume};
use super::cluster::{Cluster, items, text};
use crate::history::{
    Call, JobRun, LeaderSample, Operation, Outcome, Request, RequestKind, Span, Subject, Visit,
    node_name,
};

const STORE_CLIENTS: usize = 2;
/// The pauses leave the processors to the daemons, also if several runs share a small machine.
const REQUEST_PAUSE: Duration = Duration::from_millis(250);
const CALL_PAUSE: Duration = Duration::from_millis(600);
const OBSERVER_PAUSE: Duration = Duration::from_millis(800);
const PRUNE_PAUSE: Duration = Duration::from_millis(400);
/// Timeout of connecting to the application, and of its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts all clients. They run until `is_over` is set.
pub(super) fn start<'scope>(
    scope: &'scope Scope<'scope, '_>,
    cluster: &'scope Cluster,
    is_over: &'scope AtomicBool,
) {
    for node in cluster.nodes() {
        let send_request = move |turn| use_application(cluster, node, turn);
        scope.spawn(move || repeat(is_over, REQUEST_PAUSE, send_request));
        scope.spawn(move || super::passwords::visit_without_password(cluster, node, is_over));
    }
    let seed = cluster.history().schedule.seed;
    for client in 0..STORE_CLIENTS {
        let mut random = Random::new(seed.wrapping_add(client as u64));
        let make_call = move |turn| use_store(cluster, client, turn, &mut random);
        scope.spawn(move || repeat(is_over, CALL_PAUSE, make_call));
    }
    let mut observed_manager = 0;
    let observe = move |_| observe_managers(cluster, &mut observed_manager);
    scope.spawn(move || repeat(is_over, OBSERVER_PAUSE, observe));
    scope.spawn(move || repeat(is_over, OBSERVER_PAUSE, |_| observe_services(cluster)));
    scope.spawn(move || prune_volumes(cluster, is_over));
}

/// Prunes all unused volumes again and again, so that a prune meets each moment in which no
/// container protects the data. Every second one goes to the node of the database.
fn prune_volumes(cluster: &Cluster, is_over: &AtomicBool) {
    // The filter is `{"all":["true"]}`.
    const CALL: &str = "POST /volumes/prune?filters=%7B%22all%22:%5B%22true%22%5D%7D";
    let mut has_succeeded = false;
    repeat(is_over, PRUNE_PAUSE, |turn| {
        let database_node = cluster.witness.database_node().filter(|_| turn.is_multiple_of(2));
        let node = database_node.unwrap_or(turn as usize / 2 % cluster.addresses.len());
        // A fault can make the call fail.
        let Ok(pruned) = cluster.call_docker(node, CALL, &Value::Null) else { return };
        has_succeeded = true;
        let deleted = items(&pruned["VolumesDeleted"]).iter().map(text);
        for name in deleted.filter(|name| is_needed_volume(name)) {
            let problem = format!("a prune on {} has deleted {name}", node_name(node));
            cluster.history().broken_promises.push((cluster.clock.now(), problem));
        }
    });
    if !has_succeeded {
        cluster.history().end.unsettled.push("no prune of volumes has succeeded".to_owned());
    }
}

/// Calls `action` with the number of each turn, from 1, until `is_over` is set.
pub(crate) fn repeat(is_over: &AtomicBool, pause: Duration, mut action: impl FnMut(u64)) {
    let mut turn = 0;
    while !is_over.load(Ordering::Relaxed) {
        turn += 1;
        action(turn);
        std::thread::sleep(pause);
    }
}

/// Waits until each kind of call and request succeeds after now. A timeout is ignored here, because
/// the checker `progress` reports it.
pub(super) fn wait_for_success(cluster: &Cluster) {
    let since = cluster.clock.now();
    drop(cluster.retry(WORK_TIMEOUT, || {
        let missing = cluster.history().kinds_without_success(since);
        ensure!(missing.is_empty(), "a client has had no success");
        Ok(())
    }));
}

/// A number that no other client or turn uses, given fewer than 100 clients.
fn unique_number(client: usize, turn: u64) -> u64 {
    turn * 100 + client as u64
}

/// Sends one request through a node and records it. The three kinds of requests take turns.
fn use_application(cluster: &Cluster, node: usize, turn: u64) {
    if cluster.roles().absent.contains(&node) {
        return; // The operator has removed the node from the swarm.
    }
    let start = cluster.clock.now();
    let row = unique_number(node, turn); // The number that a write adds to the database.
    let (kind, response) = match turn % 3 {
        0 => (RequestKind::Write(row), request(cluster, node, &format!("write {row}"))),
        1 => (RequestKind::Page, request(cluster, node, "page")),
        _ => (RequestKind::Routed, visit(cluster, node)),
    };
    // A page has the form `ROLE VERSION ok`.
    let outcome = match response {
        Ok(response) if response.starts_with("Candidate") => {
            cluster.history().candidate_answers.push((start, node));
            Outcome::Done
        }
        Ok(response) => {
            let version = page_version(&response);
            cluster.history().versions.extend(version.map(|version| (start, version)));
            Outcome::Done
        }
        // Only a write can have taken effect despite an error.
        Err(error) if matches!(kind, RequestKind::Write(_)) => {
            Outcome::Unknown(format!("{error:#}"))
        }
        Err(error) => Outcome::Failed(format!("{error:#}")),
    };
    let span = Span::new(start, cluster.clock.now());
    cluster.history().requests.push(Request { node, kind, span, outcome });
}

/// Requests the page through the proxy of a node, and records the status of the response.
fn visit(cluster: &Cluster, node: usize) -> Result<String> {
    let at = cluster.clock.now();
    let result = cluster.site.request(cluster.addresses[node], "GET /", &[]);
    let status = result.as_ref().ok().map(|response| response.status);
    cluster.history().truth.visits.push(Visit { site: Subject::Shop, at, status });
    let response = result?;
    ensure!(response.status == 200, "{} {}", response.status, response.text());
    Ok(response.text())
}

fn page_version(page: &str) -> Option<usize> {
    page.strip_prefix("Web ")?.split(' ').next()?.parse().ok()
}

/// Sends a request to the published port of a node, and returns the response.
pub(super) fn request(cluster: &Cluster, node: usize, line: &str) -> Result<String> {
    request_at(SocketAddr::new(cluster.addresses[node], WEB_PORT), line)
}

pub(super) fn request_at(address: SocketAddr, line: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(format!("{line}\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.ends_with("ok"), "the response is {response:?}");
    Ok(response)
}

/// Records one random call. Of five calls, one creates a mark, two write and two read.
fn use_store(cluster: &Cluster, client: usize, turn: u64, random: &mut Random) {
    let managers = cluster.roles().managers.clone();
    let Some(&manager) = managers.get(random.below(managers.len().max(1))) else { return };
    // Three of four reads and marks use Docker's API, because starting swarmctl costs much more.
    let uses_docker = random.below(4) > 0;
    let number = unique_number(client, turn);
    let failed = |error: anyhow::Error| Outcome::Failed(format!("{error:#}"));
    let write_outcome = |result: Result<()>| match result {
        Ok(()) => Outcome::Done,
        // A version conflict certainly had no effect. Docker's API has no status code for it.
        Err(error) if format!("{error:#}").contains("update out of sequence") => failed(error),
        Err(error) => Outcome::Unknown(format!("{error:#}")),
    };
    let start = cluster.clock.now();
    let (call, outcome) = match random.below(5) {
        0 => {
            let result = create_mark(cluster, manager, uses_docker, number);
            (Call::Mark(number), write_outcome(result))
        }
        1 | 2 => match cluster.get(manager, "configs/register") {
            Ok(mut register) => {
                register["Spec"]["Labels"]["value"] = json!(number.to_string());
                let result = cluster.update(manager, "configs", &register);
                (Call::Write(number), write_outcome(result))
            }
            Err(error) => (Call::Write(number), failed(error)),
        },
        _ => match read_register(cluster, manager, uses_docker) {
            Ok(value) => (Call::Read(Some(value)), Outcome::Done),
            Err(error) => (Call::Read(None), failed(error)),
        },
    };
    let span = Span::new(start, cluster.clock.now());
    cluster.history().operations.push(Operation { client, manager, call, span, outcome });
}

fn read_register(cluster: &Cluster, manager: usize, uses_docker: bool) -> Result<u64> {
    if uses_docker {
        let register = cluster.get(manager, "configs/register")?;
        return Ok(text(&register["Spec"]["Labels"]["value"]).parse()?);
    }
    let inspect = "config inspect --format {{.Spec.Labels.value}} register";
    Ok(cluster.ctl(manager, inspect)?.trim().parse()?)
}

fn create_mark(cluster: &Cluster, manager: usize, uses_docker: bool, number: u64) -> Result<()> {
    let name = format!("mark-{number}");
    if uses_docker {
        let spec = json!({ "Name": name, "Data": "eA==" }); // Any content would do: `x` in base64.
        return cluster.call_docker(manager, "POST /configs/create", &spec).map(drop);
    }
    let dir = cluster.dir.display();
    let create = format!("config create {name} {dir}/context/Dockerfile");
    cluster.ctl(manager, &create).map(drop)
}

/// Records the leader. Keeps using one manager while it responds, and asks it nothing else, because
/// a failed manager's timeouts would look like a time without a leader.
fn observe_managers(cluster: &Cluster, manager: &mut usize) {
    let mut leader = None;
    if let Ok((responding, nodes)) = cluster.list_nodes(*manager) {
        if responding != *manager {
            // The previous manager has not answered, which counts as a query without a leader.
            let at = cluster.clock.now();
            cluster.history().leaders.push(LeaderSample { at, leader: None });
        }
        *manager = responding;
        leader = nodes.iter().find(|node| node.is_leader).map(|node| node.index);
    }
    let at = cluster.clock.now();
    cluster.history().leaders.push(LeaderSample { at, leader });
    let Some(leader) = leader else { return };
    cluster.roles().leader = leader;
}

/// Records the job's last run and the web service's replicas.
fn observe_services(cluster: &Cluster) {
    let manager = cluster.roles().leader;
    let at = cluster.clock.now();
    if let Some(run) = last_job_run(cluster, manager) {
        let mut history = cluster.history();
        // If the job skips a minute, it keeps the ID of its last run, so only new IDs count.
        if history.job_runs.iter().all(|known| known.id != run.id) {
            history.job_runs.push(run);
        }
    }
    if let Some(replicas) = web_replicas(cluster, manager) {
        let mut history = cluster.history();
        history.web_replicas.push((at, replicas));
        history.web_replicas.dedup_by_key(|(_, count)| *count); // Only changes are kept.
    }
}

fn web_replicas(cluster: &Cluster, manager: usize) -> Option<usize> {
    let web = cluster.get(manager, "services/shop_web").ok()?;
    usize::try_from(web["Spec"]["Mode"]["Replicated"]["Replicas"].as_u64()?).ok()
}

fn last_job_run(cluster: &Cluster, manager: usize) -> Option<JobRun> {
    let job = cluster.get(manager, "services/tick").ok()?;
    let status = &job["JobStatus"];
    let index = status["JobIteration"]["Index"].as_u64();
    let scheduled = OffsetDateTime::parse(text(&status["ScheduledAt"]), &Rfc3339).ok()?;
    Some(JobRun {
        id: index.filter(|index| *index > 0)?.to_string(), // It is 0 before the first run.
        scheduled: Duration::from_secs(u64::try_from(scheduled.unix_timestamp()).ok()?),
    })
}
