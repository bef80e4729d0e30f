//! How fast the planners are: `cargo run --release -p swarm-tests --example planning`.
//!
//! Each line has the time that the planners took, the total time including the store and the
//! simulated workers, and the number of transactions.

#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use swarm_tests::scenario::{Machine, World};
use types::ServiceSpec;
use types::node::NodeState;
use types::service::ServiceMode;

const NODES: usize = 100;

fn service(name: String, replicas: u64) -> ServiceSpec {
    ServiceSpec { name, mode: ServiceMode::Replicated { replicas }, ..ServiceSpec::default() }
}

fn world_with_nodes(nodes: usize) -> World {
    let mut world = World::default();
    for _ in 0..nodes {
        world.add_node(&Machine::default());
    }
    world.settle();
    world
}

/// Runs `act` on the simulated cluster, and prints one line of results.
fn measure(name: &str, world: &mut World, act: impl FnOnce(&mut World)) {
    world.planning_time = Duration::ZERO;
    let transactions_before = world.transaction_count;
    let start = Instant::now();
    act(world);
    let total_ms = start.elapsed().as_secs_f64() * 1e3;
    let planning_ms = world.planning_time.as_secs_f64() * 1e3;
    let transactions = world.transaction_count - transactions_before;
    println!("{name}: {planning_ms:.2} ms (of {total_ms:.1} ms, {transactions} transactions)");
}

fn main() {
    // Cost per service when thousands of services exist.
    measure("10,000 services without replicas, one by one", &mut world_with_nodes(5), |world| {
        for number in 0..10_000 {
            world.create_service(service(format!("s{number}"), 0)).expect("names are numbered");
            world.settle();
        }
    });
    for tasks in [100, 10_000] {
        measure_service_lifecycle(tasks);
    }
}

/// Measures each step until the cluster has settled, which means that nothing changes any longer.
fn measure_service_lifecycle(tasks: u64) {
    let world = &mut world_with_nodes(NODES);
    let id = world.create_service(service("web".into(), tasks)).expect("the name is free");
    measure(&format!("{tasks} tasks on {NODES} nodes, created to running"), world, World::settle);
    // In the next two steps, this task fails and its node goes down.
    let (node_id, task_id) = world.workers().running()[0];
    measure(&format!("one of {tasks} tasks fails"), world, |world| {
        world.end_task(task_id, types::TaskState::Failed, "exit code 1");
        world.settle();
    });
    measure(&format!("one of {NODES} nodes with {tasks} tasks goes down"), world, |world| {
        world.set_node_state(node_id, NodeState::Down);
        world.settle();
    });
    measure(&format!("{tasks} tasks updated all at once"), world, |world| {
        world.update_service(id, |spec| {
            spec.update_config.parallelism = 0; // No limit.
            Arc::make_mut(&mut spec.task).container.image = "v2".into();
        });
        world.settle();
    });
    measure(&format!("{tasks} tasks removed"), world, |world| {
        world.remove_service(id);
        world.advance(Duration::from_secs(1)); // Also includes the work that timers start.
    });
}
