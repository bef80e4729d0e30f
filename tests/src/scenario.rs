//! Scenario scripts: commands against the whole control plane in virtual time.
//!
//! ```text
//! node add 3 [--label k=v] [--cpus 4] [--memory 8G]      node down|up|drain|pause|activate|rm n2
//! node disconnect n2                                     (its daemon fails, its containers run)
//! node abandon n2 db                                     (gives up a volume of a removed node)
//! node label n2 k=v      node unlabel n2 k      node resources n2 --cpus 1
//! service create web [flags]      service update web [flags]      service scale web 5
//! service rollback web      service rm web      service promote web [--all]
//! service rebalance web      service load web 1.5        (CPUs that its tasks share)
//! task fail web.1      task exit web.1      history 5 (tasks kept per slot)      leader change
//! settle      advance 5s      tasks [web]      nodes      services
//! ```
//!
//! Every command is printed after `> `. After a command that changes something, all leader loops
//! run until nothing changes without time passing, unless the command ends in ` …`. The name of an
//! image determines the behavior of its containers: `web:2+fail@3s` fails after three seconds,
//! `+exit@3s` completes, `+start@3s` and `+stop@3s` take three seconds to start or stop, `+busy@3s`
//! uses two CPUs at first, and `+reject` cannot be prepared. `+crash` fails before it is ready,
//! `+port@81` listens there instead of on port 80, and `+hang` leaves requests unanswered. The
//! environment variable `DOES` can contain the same suffixes. `task fail web.1/v2` selects the
//! task whose image starts with `v2`.

mod audit;
mod load;
mod service_flags;
mod tables;
mod values;
mod workers;
mod world;

use std::fmt::Write as _;

use anyhow::{Context as _, bail, ensure};
use types::node::{Availability, NodeState};
use types::{NodeId, ServiceId, ServiceSpec, Task, TaskId, TaskState};

pub use audit::Audit;
pub use workers::{Behavior, Workers};
pub(crate) use world::{CountedIds, EPOCH};
pub use world::{Machine, World};

/// Ends a command after which the leader loops do not run yet.
const NO_SETTLE_SUFFIX: &str = "…";
const EXIT_ERROR: &str = "task: non-zero exit (1)";

/// Runs a script and returns its output.
pub fn run(script: &str) -> anyhow::Result<String> {
    let mut world = World::default();
    let mut transcript = String::new();
    for (number, line) in script.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            writeln!(transcript, "{line}")?;
            continue;
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        let output =
            execute(&mut world, &words).with_context(|| format!("line {}: {line}", number + 1))?;
        writeln!(transcript, "> {line}")?;
        transcript.push_str(&output);
    }
    Ok(transcript)
}

fn execute(world: &mut World, words: &[&str]) -> anyhow::Result<String> {
    let (words, settles) = match words.split_last() {
        Some((&NO_SETTLE_SUFFIX, words)) => (words, false),
        Some(_) | None => (words, true),
    };
    match words {
        ["tasks"] => return Ok(tables::tasks(world.state(), None)),
        ["tasks", service] => return Ok(tables::tasks(world.state(), Some(service))),
        ["nodes"] => return Ok(tables::nodes(world.state())),
        ["services"] => return Ok(tables::services(world.state())),
        ["advance", time] => {
            world.advance(values::duration(time)?);
            return Ok(format!("at {:?}\n", world.elapsed()));
        }
        ["settle"] => {}
        ["history", limit] => world.set_history_limit(limit.parse()?),
        ["leader", "change"] => world.change_leader(),
        ["node", words @ ..] => run_node_command(world, words)?,
        ["service", words @ ..] => run_service_command(world, words)?,
        ["task", "fail", name] => end_task(world, name, TaskState::Failed, EXIT_ERROR)?,
        ["task", "exit", name] => end_task(world, name, TaskState::Complete, "")?,
        _ => bail!("unknown command"),
    }
    if settles {
        world.settle();
    }
    Ok(String::new())
}

fn run_node_command(world: &mut World, words: &[&str]) -> anyhow::Result<()> {
    match words {
        ["add", count, flags @ ..] => {
            let machine = parse_machine(flags)?;
            for _ in 0..count.parse::<usize>()? {
                world.add_node(&machine);
            }
        }
        ["down", name] => world.set_node_state(node_named(world, name)?, NodeState::Down),
        ["disconnect", name] => {
            world.set_node_state(node_named(world, name)?, NodeState::Disconnected)
        }
        ["up", name] => world.set_node_state(node_named(world, name)?, NodeState::Ready),
        ["rm", name] => world.remove_node(node_named(world, name)?),
        ["abandon", name, volume] => world.edit_cluster(|cluster| {
            cluster.lost_volumes.retain(|lost| lost.hostname != *name || lost.name != *volume);
        }),
        ["drain", name] => set_availability(world, name, Availability::Drain)?,
        ["pause", name] => set_availability(world, name, Availability::Pause)?,
        ["activate", name] => set_availability(world, name, Availability::Active)?,
        ["label", name, label] => {
            let (key, value) = values::pair(label)?;
            let id = node_named(world, name)?;
            world.edit_node(id, |node| {
                node.spec.labels.insert(key, value);
            });
        }
        ["unlabel", name, key] => {
            let id = node_named(world, name)?;
            world.edit_node(id, |node| {
                node.spec.labels.remove(*key);
            });
        }
        ["resources", name, flags @ ..] => {
            let resources = parse_machine(flags)?.resources;
            let id = node_named(world, name)?;
            world.edit_node(id, |node| {
                if let Some(description) = &mut node.description {
                    description.resources = resources.clone();
                }
            });
        }
        _ => bail!("unknown command on nodes"),
    }
    Ok(())
}

fn parse_machine(flags: &[&str]) -> anyhow::Result<Machine> {
    let mut machine = Machine::default();
    for pair in flags.chunks(2) {
        match pair {
            ["--label", label] => machine.spec.labels.extend([values::pair(label)?]),
            ["--cpus", cpus] => machine.resources.nano_cpus = values::nano_cpus(cpus)?,
            ["--memory", memory] => machine.resources.memory_bytes = values::bytes(memory)?,
            _ => bail!("unknown flag {pair:?} of a node"),
        }
    }
    Ok(machine)
}

fn set_availability(world: &mut World, name: &str, to: Availability) -> anyhow::Result<()> {
    let id = node_named(world, name)?;
    world.edit_node(id, |node| node.spec.availability = to);
    Ok(())
}

fn node_named(world: &World, name: &str) -> anyhow::Result<NodeId> {
    let node = world.state().nodes().find(|node| node.hostname() == name);
    Ok(node.with_context(|| format!("no node {name}"))?.id)
}

fn run_service_command(world: &mut World, words: &[&str]) -> anyhow::Result<()> {
    match words {
        ["create", name, flags @ ..] => {
            let mut spec = ServiceSpec { name: (*name).to_owned(), ..ServiceSpec::default() };
            service_flags::apply(&mut spec, &["--image", "v1"])?;
            service_flags::apply(&mut spec, flags)?;
            world.create_service(spec)?;
        }
        ["update", name, flags @ ..] => update_service(world, name, flags)?,
        ["scale", name, replicas] => update_service(world, name, &["--replicas", replicas])?,
        ["rollback", name] => {
            let id = service_named(world, name)?;
            ensure!(world.roll_back_service(id), "{name} has no previous spec");
        }
        ["promote", name, flags @ ..] => {
            let id = service_named(world, name)?;
            ensure!(world.promote_service(id, flags == ["--all"]), "no step of {name} can end");
        }
        ["rebalance", name] => world.rebalance_service(service_named(world, name)?),
        ["load", name, cpus] => {
            world.set_load(service_named(world, name)?, values::nano_cpus(cpus)?)
        }
        ["rm", name] => world.remove_service(service_named(world, name)?),
        _ => bail!("unknown command on services"),
    }
    Ok(())
}

fn update_service(world: &mut World, name: &str, flags: &[&str]) -> anyhow::Result<()> {
    let id = service_named(world, name)?;
    let mut result = Ok(());
    world.update_service(id, |spec| result = service_flags::apply(spec, flags));
    result
}

fn service_named(world: &World, name: &str) -> anyhow::Result<ServiceId> {
    let service = world.state().service_by_name(name);
    Ok(service.with_context(|| format!("no service {name}"))?.id)
}

/// Ends the container of a running task with this state and error, which is empty for a success.
fn end_task(world: &mut World, name: &str, state: TaskState, err: &str) -> anyhow::Result<()> {
    let id = running_task(world, name)?;
    ensure!(world.end_task(id, state, err), "{name} does not run");
    Ok(())
}

/// The running task that the tables show as `name`. A suffix `/IMAGE` also selects by image.
fn running_task(world: &World, name: &str) -> anyhow::Result<TaskId> {
    let (name, image) = name.split_once('/').unwrap_or((name, ""));
    let runs = |task: &Task| {
        task.is_runnable()
            && task.status.state == TaskState::Running
            && task.spec.container.image.starts_with(image)
    };
    let state = world.state();
    let task = state.tasks().find(|task| runs(task) && tables::display_name(state, task) == name);
    Ok(task.with_context(|| format!("no running task {name}"))?.id)
}
