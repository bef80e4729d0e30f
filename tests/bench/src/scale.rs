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
use crate::results::{Results, measure_seconds, milliseconds};

/// Numbers of nodes and running tasks. The largest size must come first: memory is measured only
/// for the first one, because later ones reuse the memory that it has freed.
const SIZES: [(usize, usize); 3] = [(10_000, 1_000_000), (3_000, 100_000), (1_000, 10_000)];
const TASKS_PER_SERVICE: usize = 1_000;
const RUNS_PER_EVENT: usize = 21;
/// The number of tasks from which the events choose. It exceeds the reports of all runs.
const SAMPLED_TASKS: usize = 5_000;

pub(crate) fn planners(_: &Programs, results: &mut Results) -> Result<()> {
    for (nodes, tasks) in SIZES {
        let mut add = |name: &str, unit: &str, runs| {
            results.add(&format!("nodes{nodes}.{name}"), unit, runs);
        };
        measure_running_cluster(nodes, tasks, &mut add)?;
        let mut constrained = plain_spec();
        let constraints = ["node.labels.disk==ssd", "node.role==worker"];
        constrained.placement.constraints = constraints.map(Into::into).into();
        constrained.placement.preferences = vec!["node.labels.zone".into()];
        constrained.resources.reservations.nano_cpus = 100_000_000; // 0.1 cores.
        constrained.resources.reservations.memory_bytes = 64 << 20; // 64 MiB.
        for (spec, services, replicas) in
            [(plain_spec(), 1, 100_000), (constrained, 1_000, 100), (plain_spec(), 10_000, 1)]
        {
            let rate = placement_rate(nodes, &spec, services, replicas)?;
            add(&format!("place_{services}x{replicas}"), "tasks/s", vec![rate]);
        }
    }
    Ok(())
}

/// Records a result: its name, its unit, and the value of each run.
type Add<'a> = dyn FnMut(&str, &str, Vec<f64>) + 'a;

fn plain_spec() -> TaskSpec {
    let mut spec = TaskSpec::default();
    spec.container.image = "registry.example.com/team/web:1.2.3".into();
    spec.restart_policy.delay = Duration::ZERO;
    spec
}

/// Returns the tasks per second that the scheduler and the store assign.
fn placement_rate(nodes: usize, spec: &TaskSpec, services: usize, replicas: usize) -> Result<f64> {
    let mut leader = Leader::new(nodes)?;
    for _ in 0..services {
        leader.add_service(spec, replicas, |task, _number, _node_ids| {
            task.status.state = TaskState::Pending;
        })?;
    }
    // No node reports a status, so only the placement is measured.
    leader.silent_nodes = leader.nodes.iter().copied().collect();
    leader.start_planners(|name| name == "scheduler");
    let took = measure_seconds(|| leader.settle())?;
    let mut tasks = leader.state.tasks();
    ensure!(tasks.all(|task| task.node_id.is_some()), "tasks are waiting");
    Ok((services * replicas) as f64 / took)
}

fn measure_running_cluster(nodes: usize, tasks: usize, add: &mut Add<'_>) -> Result<()> {
    let mut leader = Leader::new(nodes)?;
    let before = memory_bytes("VmRSS")?;
    for _ in 0..tasks / TASKS_PER_SERVICE {
        leader.add_service(&plain_spec(), TASKS_PER_SERVICE, |task, number, node_ids| {
            task.status = status(TaskState::Running);
            task.node_id = Some(node_ids[number % node_ids.len()]);
        })?;
    }
    // A new leader starts all planners. The first plans run each once; all plans end when idle.
    let first_plans = measure_seconds(|| {
        leader.start_planners(|_name| true);
        leader.run_planners()
    })?;
    add("first_plans", "s", vec![first_plans]);
    add("all_plans", "s", vec![first_plans + measure_seconds(|| leader.settle())?]);
    add("longest_plan", "ms", vec![milliseconds(leader.longest_plan)]);
    let growth = memory_bytes("VmRSS")? - before;
    if (nodes, tasks) == SIZES[0] {
        add("memory", "bytes_per_task", vec![growth / tasks as f64]);
    }
    measure_events(&mut leader, add)?;
    measure_snapshot(&leader, add)
}

fn measure_snapshot(leader: &Leader, add: &mut Add<'_>) -> Result<()> {
    let start = Instant::now();
    let before = memory_bytes("VmRSS")?;
    // The code 5 resets the peak of the memory (`VmHWM`), see proc(5).
    std::fs::write("/proc/self/clear_refs", "5")?;
    let bytes = codec::encode_snapshot(&leader.state);
    add("encode", "s", vec![start.elapsed().as_secs_f64()]);
    add("encode_memory", "MB", vec![(memory_bytes("VmHWM")? - before) / 1e6]);
    add("snapshot", "MB", vec![bytes.len() as f64 / 1e6]);
    let decode_start = Instant::now();
    let decoded = codec::decode_snapshot(&bytes)?;
    add("decode", "s", vec![decode_start.elapsed().as_secs_f64()]);
    ensure!(decoded.tasks().eq(leader.state.tasks()), "the tasks differ");
    Ok(())
}

/// Measures single changes, each until the planners and nodes have reacted.
fn measure_events(leader: &mut Leader, add: &mut Add<'_>) -> Result<()> {
    let sample = leader.state.tasks().step_by(leader.state.tasks_count() / SAMPLED_TASKS);
    let mut unused_ids: Vec<TaskId> = sample.map(|task| task.id).collect();
    // Sorting by the reversed ID shuffles the tasks. Neighbors would share the processor's cache.
    unused_ids.sort_by_key(|id| id.as_str().bytes().rev().collect::<Vec<_>>());
    let mut reports = |count: usize, state| {
        let ids = unused_ids.split_off(unused_ids.len() - count).into_iter();
        let reported = status(state);
        ids.map(move |task| Action::TaskStatus { task, status: reported.clone() })
    };
    // `count` is the number of changes in one event. The result is the time for each change.
    let mut measure = |name: &str, count: f64, event: &mut dyn FnMut(&mut Leader) -> Result<()>| {
        let mut once = || measure_seconds(|| event(leader).and_then(|()| leader.settle()));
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
        // Each event affects another node. Zones repeat every 10 nodes and disks every 2.
        number += 7;
        let node = leader.state.node(leader.nodes[number]);
        node.map(|node| Node::clone(node)).context("a node is missing")
    };
    measure("label", 1.0, &mut |leader| {
        let mut node = next_node(leader)?;
        node.spec.labels.insert("rack".into(), "r1".into());
        leader.commit([Action::Update(node.into())])
    })?;
    measure("node_joins", 1.0, &mut Leader::add_node)?;
    measure("node_lost", 1.0, &mut |leader| {
        let node = next_node(leader)?.id;
        let down = NodeStatus { state: NodeState::Down, ..NodeStatus::default() };
        leader.silent_nodes.insert(node);
        leader.commit([Action::NodeStatus { node, status: down, description: None }])
    })
}

/// A size in the status of this process, whose lines have the form `VmRSS:   1234 kB`.
fn memory_bytes(field: &str) -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with(field));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(kib.context("the size is missing")?.parse::<f64>()? * 1024.0)
}
