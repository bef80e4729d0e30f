//! Scenario scripts: commands against the whole control plane in virtual time.
//!
//! ```text
//! node add 3 [--label k=v] [--cpus 4] [--memory 8G]
//! node down|up|drain|pause|activate|rm n2
//! node disconnect n2            Its daemon fails, but its containers run.
//! node abandon n2 db            Gives up a volume of a removed node.
//! node label n2 k=v | unlabel n2 k | resources n2 --cpus 1
//! service create|update web [flags]
//! service scale web 5 | promote web [--all] | rollback web | rebalance web | rm web
//! service load web 1.5          Sets the CPUs that its tasks share.
//! task fail|exit web.1[/v2]     `/v2` selects the task whose image starts with `v2`.
//! task check db.1 fails|passes  Sets the result of its latest health check.
//! task check db.1 gives-up      It has failed so many checks that it is unhealthy.
//! history 5                     Sets the number of tasks that are kept per slot.
//! leader change | settle | advance 5s | tasks [web] | nodes | services
//! ```
//!
//! Every command is printed after `> `. After a command that changes something, all leader loops
//! run until nothing changes without time passing, unless the command ends in ` …`. Suffixes of the
//! image (by default `v1`), or of the service's variable `DOES`, determine what containers do:
//!
//! - `+fail@3s` fails and `+exit@3s` completes after three seconds.
//! - `+start@3s` and `+stop@3s` take that long to start or stop; `+busy@3s` first uses two CPUs.
//! - `+early@30s` passes an early health check, and gets the first regular one after that time.
//! - `+reject` cannot be prepared, and `+crash` fails before it is ready.
//! - `+port@81` listens there instead of on port 80, and `+hang` leaves requests unanswered.

pub mod audit;
mod load;
mod service_flags;
mod tables;
mod values;
mod workers;
mod world;

use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail, ensure};
use types::cluster::LostVolume;
use types::node::{Availability, NodeState};
use types::{NodeId, ServiceId, ServiceSpec, Task, TaskId, TaskState};

pub use workers::{Behavior, Workers};
pub(crate) use world::{CountedIds, EPOCH};
pub use world::{Machine, World};

/// Ends a command after which the leader loops do not run yet.
const NO_SETTLE_SUFFIX: &str = "…";
/// The error of a task whose container fails.
const EXIT_ERROR: &str = "task: non-zero exit (1)";
/// The error of a running task whose latest health check has failed.
const CHECK_ERROR: &str = "health check failed: exit code 1";

/// Runs a script and returns its output.
pub fn run(script: &str) -> Result<String> {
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

fn execute(world: &mut World, words: &[&str]) -> Result<String> {
    let without_suffix = words.strip_suffix(&[NO_SETTLE_SUFFIX]);
    let settles = without_suffix.is_none();
    match without_suffix.unwrap_or(words) {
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
        ["node", arguments @ ..] => run_node_command(world, arguments)?,
        ["service", arguments @ ..] => run_service_command(world, arguments)?,
        ["task", "fail", name] => end_task(world, name, TaskState::Failed, Some(EXIT_ERROR))?,
        ["task", "exit", name] => end_task(world, name, TaskState::Complete, None)?,
        ["task", "check", name, result] => set_health(world, name, result)?,
        _ => bail!("unknown command"),
    }
    if settles {
        world.settle();
    }
    Ok(String::new())
}

fn run_node_command(world: &mut World, words: &[&str]) -> Result<()> {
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
            let is_abandoned = |lost: &LostVolume| lost.hostname == *name && lost.name == *volume;
            cluster.lost_volumes.retain(|lost| !is_abandoned(lost));
        }),
        ["drain", name] => set_availability(world, name, Availability::Drain)?,
        ["pause", name] => set_availability(world, name, Availability::Pause)?,
        ["activate", name] => set_availability(world, name, Availability::Active)?,
        ["label", name, label] => {
            let (key, value) = values::pair(label)?;
            world.edit_node(node_named(world, name)?, |node| {
                node.spec.labels.insert(key, value);
            });
        }
        ["unlabel", name, key] => {
            world.edit_node(node_named(world, name)?, |node| {
                node.spec.labels.remove(*key);
            });
        }
        ["resources", name, flags @ ..] => {
            let resources = parse_machine(flags)?.resources;
            world.edit_node(node_named(world, name)?, |node| {
                if let Some(description) = &mut node.description {
                    description.resources = resources.clone();
                }
            });
        }
        _ => bail!("unknown command on nodes"),
    }
    Ok(())
}

fn parse_machine(flags: &[&str]) -> Result<Machine> {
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

fn set_availability(world: &mut World, name: &str, to: Availability) -> Result<()> {
    world.edit_node(node_named(world, name)?, |node| node.spec.availability = to);
    Ok(())
}

fn node_named(world: &World, name: &str) -> Result<NodeId> {
    let node = world.state().nodes().find(|node| node.hostname() == name);
    Ok(node.with_context(|| format!("no node {name}"))?.id)
}

fn run_service_command(world: &mut World, words: &[&str]) -> Result<()> {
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
            let skips_all_steps = flags == ["--all"];
            ensure!(world.promote_service(id, skips_all_steps), "no step of {name} can end");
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

fn update_service(world: &mut World, name: &str, flags: &[&str]) -> Result<()> {
    let id = service_named(world, name)?;
    let mut result = Ok(());
    world.update_service(id, |spec| result = service_flags::apply(spec, flags));
    result
}

fn service_named(world: &World, name: &str) -> Result<ServiceId> {
    let service = world.state().service_by_name(name);
    Ok(service.with_context(|| format!("no service {name}"))?.id)
}

fn end_task(world: &mut World, name: &str, state: TaskState, error: Option<&str>) -> Result<()> {
    let id = running_task(world, name)?;
    ensure!(world.end_task(id, state, error.unwrap_or_default()), "{name} does not run");
    Ok(())
}

fn set_health(world: &mut World, name: &str, result: &str) -> Result<()> {
    let (error, is_unhealthy) = match result {
        "passes" => ("", false),
        "fails" => (CHECK_ERROR, false),
        "gives-up" => (CHECK_ERROR, true),
        _ => bail!("unknown result of a check"),
    };
    let id = running_task(world, name)?;
    world.workers_mut().set_health(id, error, is_unhealthy);
    Ok(())
}

/// The running task that the tables show as `name`. A suffix `/IMAGE` also selects by image.
fn running_task(world: &World, name: &str) -> Result<TaskId> {
    let (name, image_prefix) = name.split_once('/').unwrap_or((name, ""));
    let runs = |task: &Task| {
        task.is_runnable()
            && task.status.state == TaskState::Running
            && task.spec.container.image.starts_with(image_prefix)
    };
    let state = world.state();
    let task = state.tasks().find(|task| runs(task) && tables::display_name(state, task) == name);
    Ok(task.with_context(|| format!("no running task {name}"))?.id)
}
