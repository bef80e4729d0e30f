//! The flags of `service create` and `service update` in scenario scripts.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use types::container_spec::{Mount, MountKind};
use types::schedule::Overlap;
use types::service::ServiceMode;
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateConfig, UpdateOrder};
use types::{ServiceSpec, TaskSpec};

use super::values;

/// Applies flags to a spec, like `swarmctl`.
pub(super) fn apply(spec: &mut ServiceSpec, words: &[&str]) -> anyhow::Result<()> {
    let mut words = words.iter();
    while let Some(flag) = words.next() {
        let mut value = || words.next().copied().with_context(|| format!("{flag} needs a value"));
        let task = Arc::make_mut(&mut spec.task);
        match *flag {
            "--replicas" => {
                spec.mode = ServiceMode::Replicated { replicas: value()?.parse()? };
            }
            "--global" => spec.mode = ServiceMode::Global {},
            "--global-job" => spec.mode = ServiceMode::GlobalJob {},
            // `5` for all at once, or `2/5` for two at a time.
            "--job" => {
                let value = value()?;
                let (at_once, total) = value.split_once('/').unwrap_or((value, value));
                spec.mode = ServiceMode::ReplicatedJob {
                    max_concurrent: at_once.parse()?,
                    total_completions: total.parse()?,
                };
            }
            // `db:healthy`, or `db:healthy!` if an update of `db` also restarts this service.
            "--depends-on" => spec.depends_on.push(values::dependency(value()?)?),
            // Scripts are split at spaces, so `_` stands for a space: `0_3_*_*_*`.
            "--schedule" => {
                let schedule = spec.schedule.get_or_insert_default();
                schedule.expression = value()?.replace('_', " ");
            }
            "--overlap" => {
                let schedule = spec.schedule.get_or_insert_default();
                schedule.overlap = match value()? {
                    "forbid" => Overlap::Forbid,
                    "allow" => Overlap::Allow,
                    "replace" => Overlap::Replace,
                    other => bail!("{other:?} is not a valid overlap policy"),
                };
            }
            "--label" => spec.labels.extend([values::pair(value()?)?]),
            // These flags set the label `swarm.FLAG`. The value `-` stands for an empty text.
            "--update-steps" | "--autoscale" | "--rebalance" => {
                let value = value()?.trim_start_matches('-').to_owned();
                spec.labels.insert(flag.replacen("--", "swarm.", 1), value);
            }
            "--force" => task.force_update += 1,
            _ if flag.starts_with("--update-") => {
                apply_to_update(&mut spec.update_config, &flag["--update-".len()..], value()?)?;
            }
            _ if flag.starts_with("--rollback-") => {
                apply_to_update(&mut spec.rollback_config, &flag["--rollback-".len()..], value()?)?;
            }
            flag => apply_to_task(task, flag, value()?)?,
        }
    }
    Ok(())
}

fn apply_to_task(task: &mut TaskSpec, flag: &str, value: &str) -> anyhow::Result<()> {
    let restart = &mut task.restart_policy;
    let placement = &mut task.placement;
    let reserved = &mut task.resources.reservations;
    match flag {
        "--image" => task.container.image = value.into(),
        "--env" => task.container.env.push(value.to_owned()),
        "--volume" => task.container.mounts.push(Mount {
            kind: MountKind::Volume,
            source: value.to_owned(),
            ..Mount::default()
        }),
        "--reserve-cpu" => reserved.nano_cpus = values::nano_cpus(value)?,
        "--reserve-memory" => reserved.memory_bytes = values::bytes(value)?,
        "--constraint-rm" => placement.constraints.retain(|constraint| *constraint != value),
        "--constraint" => placement.constraints.push(value.into()),
        "--spread" => placement.preferences.push(value.into()),
        "--max-per-node" => placement.max_replicas = value.parse()?,
        "--platform" => {
            let (os, architecture) = value.split_once('/').context("a platform is os/arch")?;
            placement.platforms.push(types::Platform::new(os, architecture));
        }
        "--restart" => {
            restart.condition = match value {
                "none" => RestartCondition::None,
                "on-failure" => RestartCondition::OnFailure,
                "any" => RestartCondition::Any,
                _ => bail!("{value:?} is not a valid restart condition"),
            };
        }
        "--restart-delay" => restart.delay = values::duration(value)?,
        "--restart-attempts" => restart.max_attempts = value.parse()?,
        "--restart-window" => restart.window = values::duration(value)?,
        _ => bail!("unknown flag {flag}"),
    }
    Ok(())
}

fn apply_to_update(config: &mut UpdateConfig, flag: &str, value: &str) -> anyhow::Result<()> {
    match flag {
        "parallelism" => config.parallelism = value.parse()?,
        "delay" => config.delay = values::duration(value)?,
        "monitor" => config.monitor = values::duration(value)?,
        "ratio" => config.max_failure_ratio = value.parse()?,
        "failure" => {
            config.failure_action = match value {
                "pause" => FailureAction::Pause,
                "continue" => FailureAction::Continue,
                "rollback" => FailureAction::Rollback,
                _ => bail!("{value:?} is not a valid failure action"),
            };
        }
        "order" => {
            config.order = match value {
                "stop-first" => UpdateOrder::StopFirst,
                "start-first" => UpdateOrder::StartFirst,
                _ => bail!("{value:?} is not a valid update order"),
            };
        }
        _ => bail!("unknown flag {flag} of an update"),
    }
    Ok(())
}
