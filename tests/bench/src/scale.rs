//! Cost of the store and the planners (the leader's control loops) with 1,000 to 10,000 nodes.
#![allow(clippy::cast_precision_loss, reason = "counts are far below 2^52")]

mod leader;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::Programs;
use store::{Action, codec};
use types::node::{NodeState, NodeStatus};
use types::{Node, TaskId, TaskSpec, TaskState};

use self::leader::{Leader, status};
use crate::results::Results;

/// Numbers of nodes and running tasks. Memory is measured only for the first size, because later
/// ones reuse the memory that it has freed.
const SIZES: [(usize, usize); 3] = [(10_000, 1_000_000), (3_000, 100_000), (1_000, 10_000)];
const TASKS_PER_SERVICE: usize = 1_000;
const RUNS_PER_EVENT: usize = 21;

pub(crate) fn planners(_: &Programs, results: &mut Results) -> Result<()> {
    for (nodes, tasks) in SIZES {
        let mut add = |name: &str, unit: &str, runs| {
            results.add(&format!("nodes{nodes}.{name}"), unit, runs);
        };
        measure_running_cluster(nodes, tasks, &mut add)?;
        let mut demanding = spec();
        let constraints = ["node.labels.disk==ssd", "node.role==worker"];
        demanding.placement.constraints = constraints.map(Into::into).into();
        demanding.placement.preferences = vec!["node.labels.zone".into()];
        demanding.resources.reservations.nano_cpus = 100_000_000;
        demanding.resources.reservations.memory_bytes = 64 << 20;
        for (name, spec, services, replicas) in [
            ("place_1x100000", spec(), 1, 100_000),
            ("place_1000x100", demanding, 1_000, 100),
            ("place_10000x1", spec(), 10_000, 1),
        ] {
            add(name, "tasks/s", vec![place(nodes, &spec, services, replicas)?]);
        }
    }
    Ok(())
}

/// Records a result: its name, its unit, and the value of each run.
type Add<'a> = dyn FnMut(&str, &str, Vec<f64>) + 'a;

fn spec() -> TaskSpec {
    let mut spec = TaskSpec::default();
    spec.container.image = "registry.example.com/team/web:1.2.3".into();
    spec.restart_policy.delay = Duration::ZERO;
    spec
}

/// Returns the tasks per second that the scheduler and the store assign.
fn place(nodes: usize, spec: &TaskSpec, services: usize, replicas: usize) -> Result<f64> {
    let mut leader = Leader::new(nodes)?;
    for _ in 0..services {
        leader.add_service(spec, replicas, |task, _, _| {
            task.status.state = TaskState::Pending;
        })?;
    }
    // No node reports a status, so only the placement is measured.
    leader.silent_nodes = leader.nodes.iter().copied().collect();
    leader.start_planners(|name| name == "scheduler");
    let took = seconds(|| leader.settle())?;
    let mut tasks = leader.state.tasks();
    ensure!(tasks.all(|task| task.node_id.is_some()), "tasks are waiting");
    Ok((services * replicas) as f64 / took)
}

fn measure_running_cluster(nodes: usize, tasks: usize, add: &mut Add<'_>) -> Result<()> {
    let mut leader = Leader::new(nodes)?;
    let before = memory("VmRSS")?;
    for _ in 0..tasks / TASKS_PER_SERVICE {
        leader.add_service(&spec(), TASKS_PER_SERVICE, |task, number, nodes| {
            task.status = status(TaskState::Running);
            task.node_id = Some(nodes[number % nodes.len()]);
        })?;
    }
    let first_plans = seconds(|| {
        leader.start_planners(|_| true);
        leader.plan().map(drop)
    })?;
    add("first_plans", "s", vec![first_plans]);
    add("all_plans", "s", vec![first_plans + seconds(|| leader.settle())?]);
    let longest = leader.longest_plan.as_secs_f64() * 1e3;
    add("longest_plan", "ms", vec![longest]);
    let growth = memory("VmRSS")? - before;
    if (nodes, tasks) == SIZES[0] {
        add("memory", "bytes_per_task", vec![growth / tasks as f64]);
    }
    events(&mut leader, add)?;

    let start = Instant::now();
    let before = memory("VmRSS")?;
    // Resets the peak of the memory (`VmHWM`), see proc(5).
    std::fs::write("/proc/self/clear_refs", "5")?;
    let bytes = codec::encode_snapshot(&leader.state);
    add("encode", "s", vec![start.elapsed().as_secs_f64()]);
    add("encode_memory", "MB", vec![(memory("VmHWM")? - before) / 1e6]);
    add("snapshot", "MB", vec![bytes.len() as f64 / 1e6]);
    let start = Instant::now();
    let decoded = codec::decode_snapshot(&bytes)?;
    add("decode", "s", vec![start.elapsed().as_secs_f64()]);
    ensure!(decoded.tasks().eq(leader.state.tasks()), "the tasks differ");
    Ok(())
}

/// Measures single changes, each until the planners and nodes have reacted.
fn events(leader: &mut Leader, add: &mut Add<'_>) -> Result<()> {
    let sample = leader.state.tasks().step_by(leader.state.tasks_count() / 5_000);
    let mut tasks: Vec<TaskId> = sample.map(|task| task.id).collect();
    // Shuffles the tasks, because neighbors in the index would share the processor's cache.
    tasks.sort_by_key(|id| id.as_str().bytes().rev().collect::<Vec<_>>());
    let mut reports = |count: usize, state| {
        let tasks = tasks.split_off(tasks.len() - count).into_iter();
        let status = status(state);
        tasks.map(move |task| Action::TaskStatus { task, status: status.clone() })
    };
    let mut measure = |name: &str, count: f64, event: &mut dyn FnMut(&mut Leader) -> Result<()>| {
        let mut once = || seconds(|| event(leader).and_then(|()| leader.settle()));
        let runs = (0..RUNS_PER_EVENT).map(|_| Ok(once()? * 1e3 / count));
        add(name, "ms", runs.collect::<Result<_>>()?);
        anyhow::Ok(())
    };
    measure("report", 1.0, &mut |leader| leader.commit(reports(1, TaskState::Running)))?;
    measure("report_in_batch", 100.0, &mut |leader| {
        leader.commit(reports(100, TaskState::Running))
    })?;
    measure("task_fails", 1.0, &mut |leader| leader.commit(reports(1, TaskState::Failed)))?;
    let mut number = 0;
    let mut next_node = |leader: &Leader| {
        // Each event affects another node. The step is odd so that zones and disks vary.
        number += 7;
        let node = leader.state.node(leader.nodes[number]);
        node.map(|node| Node::clone(node)).context("a node is missing")
    };
    measure("label", 1.0, &mut |leader| {
        let mut node = next_node(leader)?;
        node.spec.labels.insert("rack".into(), "r1".into());
        leader.commit([Action::Update(node.into())])
    })?;
    measure("node_joins", 1.0, &mut Leader::join)?;
    measure("node_lost", 1.0, &mut |leader| {
        let node = next_node(leader)?.id;
        let state = NodeState::Down;
        leader.silent_nodes.insert(node);
        leader.commit([Action::NodeStatus {
            node,
            status: NodeStatus { state, ..NodeStatus::default() },
            description: None,
        }])
    })
}

fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    work().map(|()| start.elapsed().as_secs_f64())
}

/// A size in the status of this process, in bytes.
fn memory(field: &str) -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with(field));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(kib.context("the size is missing")?.parse::<f64>()? * 1024.0)
}
