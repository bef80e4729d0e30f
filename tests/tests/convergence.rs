//! Random events in a cluster. The invariants hold at every commit, and the cluster converges to
//! the declared state once the events stop. A scheduled job keeps its times while leaders fail.
//!
//! A failing test prints its seed; `SEED=n cargo xtask test -p swarm-tests convergence::` runs it
//! alone. `SEEDS=n` runs the first n.

mod cluster;
mod data;
pub(crate) mod random;
mod releases;
mod search;
mod sequences;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use swarm_tests::scenario::{Machine, World, audit};
use test_machine::{number_from_env, short_or_long};
use types::node::{Availability, NodeState};
use types::service::ServiceMode;
use types::service::labels::{AUTOSCALE, REBALANCE, UPDATE_STEPS};
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateOrder, UpdateState};
use types::{NodeId, Schedule, ServiceId, ServiceSpec, TaskState};

use self::random::Random;

/// Number of random events for each seed.
const EVENTS: usize = 80;
const SERVICES_MAX: usize = 6;
const NODES_MAX: usize = 6;
const NANO_CPUS_PER_CPU: u64 = 1_000_000_000;
const GOOD_IMAGE: &str = "good";

/// A random image. A suffix such as `+fail@4s` makes its containers fail after four seconds,
/// `+start` and `+stop` make them slow, `+exit` completes them, and `+reject` refuses the task.
fn image(random: &mut Random) -> String {
    let behaviors = ["", "", "", "+stop@3s", "+start@2s", "+fail@4s", "+exit@5s", "+reject"];
    let behavior = random.one_of(behaviors);
    format!("v{}{behavior}", random.roll(4))
}

/// Makes one random change. A wider range of numbers makes a change more likely, and one whose
/// guard fails falls to the last arm. An empty label disables its feature.
fn change_spec(spec: &mut ServiceSpec, random: &mut Random) {
    match random.roll(12) {
        0 => drop(spec.labels.insert("a".into(), random.roll(9).to_string())),
        1 => {
            let task = Arc::make_mut(&mut spec.task);
            let all = [RestartCondition::None, RestartCondition::OnFailure, RestartCondition::Any];
            task.restart_policy.condition = random.one_of(all);
            task.restart_policy.max_attempts = random.roll(3);
            task.restart_policy.delay = Duration::from_secs(random.roll(6));
        }
        2 => Arc::make_mut(&mut spec.task).force_update += 1,
        3 => {
            let constraints = &mut Arc::make_mut(&mut spec.task).placement.constraints;
            constraints.clear();
            if random.one_in(2) {
                constraints.push(format!("node.labels.zone!={}", random.roll(3)).into());
            }
        }
        4 => {
            spec.update_config.parallelism = random.roll(3);
            spec.update_config.delay = Duration::from_secs(random.roll(4));
            let all = [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback];
            spec.update_config.failure_action = random.one_of(all);
            spec.update_config.order =
                random.one_of([UpdateOrder::StopFirst, UpdateOrder::StartFirst]);
            Arc::make_mut(&mut spec.task).container.image = image(random).into();
        }
        5 if !spec.mode.is_global() => {
            spec.mode = ServiceMode::Replicated { replicas: random.roll(7) };
        }
        8..=10 if !spec.mode.is_global() => {
            let (key, value) = random.one_of([
                (UPDATE_STEPS, "10%:3s,50%"),
                (UPDATE_STEPS, "0%,100%:5s"),
                (UPDATE_STEPS, "50%:2s"),
                (UPDATE_STEPS, ""),
                (AUTOSCALE, "max=5,cpu=1,cooldown=10s"),
                (AUTOSCALE, ""),
                (REBALANCE, "true"),
            ]);
            spec.labels.insert(key.into(), value.into());
        }
        _ => Arc::make_mut(&mut spec.task).container.image = image(random).into(),
    }
}

fn new_service(world: &mut World, random: &mut Random, number: usize) {
    let mut spec = ServiceSpec { name: format!("s{number}"), ..ServiceSpec::default() };
    let task = Arc::make_mut(&mut spec.task);
    task.container.image = image(random).into();
    task.resources.reservations.nano_cpus = random.roll(3) * NANO_CPUS_PER_CPU / 4;
    spec.mode = if random.one_in(4) {
        ServiceMode::Global {}
    } else {
        ServiceMode::Replicated { replicas: random.roll(7) }
    };
    for _ in 0..3 {
        change_spec(&mut spec, random);
    }
    world.create_service(spec).expect("names are numbered");
}

fn add_three_nodes(world: &mut World) {
    for _ in 0..3 {
        world.add_node(&Machine::default());
    }
}

fn nodes(world: &World) -> Vec<NodeId> {
    world.state().nodes().map(|node| node.id).collect()
}

fn services(world: &World) -> Vec<ServiceId> {
    world.state().services().map(|service| service.id).collect()
}

/// Chooses as [`change_spec`] does. An event that cannot apply, such as a promotion, does nothing.
fn apply_random_event(world: &mut World, random: &mut Random, number: usize) {
    let node = random.pick(&nodes(world)).expect("there is always a node");
    let service = random.pick(&services(world));
    match (random.roll(20), service) {
        (0 | 1, _) if services(world).len() < SERVICES_MAX => new_service(world, random, number),
        (2..=4, Some(service)) => world.update_service(service, |spec| change_spec(spec, random)),
        (5, Some(service)) => drop(world.roll_back_service(service)),
        (2..=5, None) => {}
        (6, _) if random.one_in(3) => {
            if let Some(service) = service {
                world.remove_service(service);
            }
        }
        (7, _) => {
            let state = random.one_of([NodeState::Down, NodeState::Disconnected]);
            world.set_node_state(node, state);
        }
        (8, _) => world.set_node_state(node, NodeState::Ready),
        (9, _) => {
            let all = [Availability::Active, Availability::Pause, Availability::Drain];
            let to = random.one_of(all);
            world.edit_node(node, |node| node.spec.availability = to);
        }
        (10, _) => {
            let zone = random.roll(3).to_string();
            world.edit_node(node, |node| drop(node.spec.labels.insert("zone".into(), zone)));
        }
        (11, _) if random.one_in(2) && nodes(world).len() > 2 => world.remove_node(node),
        (12, _) if nodes(world).len() < NODES_MAX => drop(world.add_node(&Machine::default())),
        (13, _) => world.change_leader(),
        (14, _) => world.split_leadership(),
        (16..=19, _) => match (service, random.roll(4)) {
            (Some(service), 0) => world.rebalance_service(service),
            (Some(service), 1) => world.set_load(service, random.roll(7) * NANO_CPUS_PER_CPU),
            (Some(service), _) => {
                let skips_all_steps = random.one_in(4);
                world.promote_service(service, skips_all_steps);
            }
            (None, _) => {}
        },
        _ => {
            if let Some((_, task)) = random.pick(&world.workers().running()) {
                world.end_task(task, TaskState::Failed, "task: non-zero exit (1)");
            }
        }
    }
    // Sometimes the next event occurs before leader loops process the last one.
    if random.one_in(4) {
        return;
    }
    world.advance(Duration::from_millis(random.roll(4000)));
    assert_eq!(audit::overcommitted(world.state()), [], "tasks reserve more than a node has");
}

/// Removes all problems: nodes are ready, resources suffice, and all services have a working spec.
fn heal(world: &mut World) {
    add_three_nodes(world);
    for node in nodes(world) {
        world.set_node_state(node, NodeState::Ready);
        world.edit_node(node, |node| node.spec.availability = Availability::Active);
    }
    for service in services(world) {
        world.update_service(service, |spec| {
            // The number of replicas must stay fixed, and no step may wait for a promotion.
            spec.labels.remove(AUTOSCALE);
            spec.labels.entry(UPDATE_STEPS.into()).and_modify(|steps| *steps = "50%:1s".into());
            let task = Arc::make_mut(&mut spec.task);
            task.container.image = GOOD_IMAGE.into();
            task.placement.constraints.clear();
            task.restart_policy.condition = RestartCondition::Any;
            task.restart_policy.max_attempts = 0;
        });
    }
}

/// All differences between running containers and declared services.
fn divergence(world: &World) -> Vec<String> {
    let state = world.state();
    let mut problems = Vec::new();
    let mut running_slots: BTreeMap<ServiceId, Vec<(u64, Option<NodeId>)>> = BTreeMap::new();
    for (node, id) in world.workers().running() {
        let Some(task) = state.task(id) else {
            problems.push(format!("{id} runs but is not stored"));
            continue;
        };
        if task.spec.container.image != GOOD_IMAGE {
            problems.push(format!("{} still runs {}", task.name(), task.spec.container.image));
        }
        // Tasks of global services have the slot 0, so their node distinguishes them.
        let position = (task.slot, (task.slot == 0).then_some(node));
        running_slots.entry(task.service_id).or_default().push(position);
    }
    for service in state.services() {
        let mut slots = running_slots.remove(&service.id).unwrap_or_default();
        slots.sort_unstable();
        let running_count = slots.len();
        slots.dedup();
        if slots.len() != running_count {
            problems.push(format!("{}: several run in one slot: {slots:?}", service.spec.name));
        }
        let wanted = match service.spec.mode {
            ServiceMode::Replicated { replicas } => {
                usize::try_from(replicas).expect("few replicas")
            }
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob {} => {
                unreachable!("this test creates no jobs")
            }
            ServiceMode::Global {} => {
                let nodes = state.nodes();
                nodes.filter(|node| node.spec.availability == Availability::Active).count()
            }
        };
        if running_count != wanted {
            problems
                .push(format!("{}: {running_count} of {wanted} run: {slots:?}", service.spec.name));
        }
        if service.trial.is_some() || service.rebalancing.is_active() {
            problems.push(format!("{:?} {:?}", service.trial, service.rebalancing));
        }
        if let Some(update) = &service.update_status
            && !matches!(update.state, UpdateState::Completed | UpdateState::RollbackCompleted)
        {
            problems.push(format!("{}: {update:?}", service.spec.name));
        }
    }
    if !running_slots.is_empty() {
        problems.push(format!("tasks of no service run: {running_slots:?}"));
    }
    problems
}

/// Rebalances all services, and returns whether that has changed the running containers.
fn rebalance_all(world: &mut World) -> bool {
    let before = world.workers().running();
    for service in services(world) {
        world.rebalance_service(service);
    }
    world.advance(Duration::from_secs(400));
    world.workers().running() != before
}

/// Runs one history. Each wait is a generous limit for the cluster to converge, in virtual time.
fn run_history(seed: u64) {
    let mut random = Random::new(seed);
    let mut world = World::default();
    add_three_nodes(&mut world);
    for number in 0..EVENTS {
        apply_random_event(&mut world, &mut random, number);
    }
    heal(&mut world);
    world.advance(Duration::from_secs(600));
    assert_eq!(divergence(&world), Vec::<String>::new(), "after healing");

    // Rebalancing one service can free a better node for another, so it may take several rounds.
    world.add_node(&Machine::default());
    let is_balanced = (0..5).any(|_| !rebalance_all(&mut world));
    assert!(is_balanced, "moves do not end");
    assert_eq!(divergence(&world), Vec::<String>::new(), "after moves");

    // Two leaders create the same missing tasks. One of each pair must be removed.
    for service in services(&world) {
        world.update_service(service, |spec| {
            if let ServiceMode::Replicated { replicas } = &mut spec.mode {
                *replicas += 1;
            }
        });
    }
    world.split_leadership();
    world.advance(Duration::from_secs(60));
    assert_eq!(divergence(&world), Vec::<String>::new(), "after a moment with two leaders");

    let drained = nodes(&world)[0];
    world.edit_node(drained, |node| node.spec.availability = Availability::Drain);
    world.advance(Duration::from_secs(120));
    let left = world.workers().running().into_iter().filter(|(node, _)| *node == drained);
    assert_eq!(left.count(), 0, "a drained node has no tasks");
    assert_eq!(divergence(&world), Vec::<String>::new(), "after draining a node");

    for service in services(&world) {
        world.remove_service(service);
    }
    world.advance(Duration::from_secs(60));
    assert_eq!(world.state().tasks().count(), 0, "tasks of removed services are deleted");
    assert_eq!(world.workers().running(), []);
}

#[test]
fn random_histories_converge() {
    let seeds: Vec<u64> = match number_from_env("SEED") {
        Some(seed) => vec![seed],
        None => (0..number_from_env("SEEDS").unwrap_or(short_or_long(8, 50))).collect(),
    };
    let mut failed = Vec::new();
    for seed in seeds {
        if std::panic::catch_unwind(|| run_history(seed)).is_err() {
            eprintln!("SEED={seed} cargo xtask test -p swarm-tests convergence::");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed");
}

/// The times of `30 2,8,14,20 * * *` in Berlin, in seconds since the epoch, for this many days from
/// 2001-09-10, the day after the start of virtual time.
fn expected_runs(days: u64) -> Vec<u64> {
    // 2001-09-10T00:00:00, and the changes of the clocks in UTC.
    const FIRST_DAY: u64 = 1_000_080_000;
    const WINTER_TIME_START: u64 = 1_004_230_800;
    const SUMMER_TIME_START: u64 = 1_017_536_400;
    const HOUR: u64 = 3600;
    // Berlin is two hours ahead of UTC in summer, and one hour in winter.
    let to_utc = |local: u64| {
        let as_summer_time = local - 2 * HOUR;
        let is_winter = (WINTER_TIME_START..SUMMER_TIME_START).contains(&as_summer_time);
        // A run in the hour that the clocks skip takes place when summer time starts.
        if is_winter { (local - HOUR).min(SUMMER_TIME_START) } else { as_summer_time }
    };
    let times = (0..days * 4).map(|run| FIRST_DAY + run * 6 * HOUR + 2 * HOUR + 30 * 60);
    times.map(to_utc).collect()
}

#[test]
fn scheduled_job_runs_once_at_each_time_of_a_year() {
    const OUTAGE_SECS_MAX: u64 = 600;
    const RUN_INTERVAL_SECS: u64 = 6 * 3600;
    // The start of virtual time: 2001-09-09T01:46:40 in UTC.
    const START_SECS: u64 = 1_000_000_000;
    let mut random = Random::new(1);
    let mut world = World::default();
    add_three_nodes(&mut world);
    // Advance by 20 hours to about midnight in Berlin, so that the first run is on 2001-09-10.
    world.advance(Duration::from_secs(73_000));
    let mut spec = ServiceSpec {
        name: "backup".to_owned(),
        mode: ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
        schedule: Some(Schedule {
            expression: "30 2,8,14,20 * * *".to_owned(),
            timezone: "Europe/Berlin".to_owned(),
            ..Schedule::default()
        }),
        ..ServiceSpec::default()
    };
    Arc::make_mut(&mut spec.task).container.image = "x+exit@60s".into();
    let id = world.create_service(spec).unwrap();
    // The clocks change on day 48 and on day 202.
    let expected = expected_runs(short_or_long(55, 365));
    // The creation time of each task in seconds, by the number of its run and its ID.
    let mut created = BTreeMap::new();
    while created.len() < expected.len() {
        world.advance(Duration::from_secs(random.roll(RUN_INTERVAL_SECS)));
        for task in world.state().tasks_of_service(id) {
            let run = task.job_iteration.unwrap().index;
            created.insert((run, task.id), task.meta.created_at.0 / 1_000_000_000);
        }
        // Half of the leaders fail between 30 s before and 90 s after the next run.
        if random.one_in(2) {
            let next = expected.get(created.len()).copied().unwrap_or_default();
            let now = START_SECS + world.elapsed().as_secs();
            let wait_secs = next.saturating_sub(now + 30) + random.roll(120);
            world.advance(Duration::from_secs(wait_secs.min(RUN_INTERVAL_SECS)));
        }
        world.lose_leader(Duration::from_secs(random.roll(OUTAGE_SECS_MAX)));
    }
    for (index, ((run, _task), created_at)) in created.into_iter().enumerate().take(expected.len())
    {
        let due_at = expected[index];
        let is_on_time = (due_at..=due_at + OUTAGE_SECS_MAX).contains(&created_at);
        assert!(run == index as u64 + 1 && is_on_time, "run {run} for {due_at} at {created_at}");
    }
}
