//! The flags of `service create` and `service update` in scenario scripts.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use types::container_spec::{Mount, MountKind};
use types::schedule::Overlap;
use types::service::ServiceMode;
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateConfig, UpdateOrder};
use types::{ServiceSpec, TaskSpec};

use super::values;

/// Applies flags to a spec. Many are short forms of those of `swarmctl`.
pub(super) fn apply(spec: &mut ServiceSpec, words: &[&str]) -> Result<()> {
    let mut words = words.iter();
    while let Some(flag) = words.next() {
        let mut next_value =
            || words.next().copied().with_context(|| format!("{flag} needs a value"));
        let task = Arc::make_mut(&mut spec.task);
        match *flag {
            "--replicas" => {
                spec.mode = ServiceMode::Replicated { replicas: next_value()?.parse()? };
            }
            "--global" => spec.mode = ServiceMode::Global {},
            "--global-job" => spec.mode = ServiceMode::GlobalJob {},
            // `5` for five completions at once, or `2/5` for five completions, two at a time.
            "--job" => {
                let counts = next_value()?;
                let (at_once, total) = counts.split_once('/').unwrap_or((counts, counts));
                spec.mode = ServiceMode::ReplicatedJob {
                    max_concurrent: at_once.parse()?,
                    total_completions: total.parse()?,
                };
            }
            // `db:healthy`, or `db:healthy!` if an update of `db` also restarts this service.
            "--depends-on" => spec.depends_on.push(values::dependency(next_value()?)?),
            // Scripts are split at spaces, so `_` stands for a space: `0_3_*_*_*`.
            "--schedule" => {
                let schedule = spec.schedule.get_or_insert_default();
                schedule.expression = next_value()?.replace('_', " ");
            }
            "--overlap" => {
                let schedule = spec.schedule.get_or_insert_default();
                schedule.overlap = match next_value()? {
                    "forbid" => Overlap::Forbid,
                    "allow" => Overlap::Allow,
                    "replace" => Overlap::Replace,
                    other => bail!("{other:?} is not a valid overlap policy"),
                };
            }
            "--label" => spec.labels.extend([values::pair(next_value()?)?]),
            // These flags set the label `swarm.FLAG`. The value `-` empties it, which disables the
            // feature. The arm must precede that for other `--update-` flags.
            "--update-steps" | "--autoscale" | "--rebalance" => {
                let label = format!("swarm.{}", flag.trim_start_matches("--"));
                spec.labels.insert(label, next_value()?.trim_start_matches('-').to_owned());
            }
            "--force" => task.force_update += 1,
            other => {
                if let Some(setting) = other.strip_prefix("--update-") {
                    apply_to_update(&mut spec.update_config, setting, next_value()?)?;
                } else if let Some(setting) = other.strip_prefix("--rollback-") {
                    apply_to_update(&mut spec.rollback_config, setting, next_value()?)?;
                } else {
                    apply_to_task(task, other, next_value()?)?;
                }
            }
        }
    }
    Ok(())
}

fn apply_to_task(task: &mut TaskSpec, flag: &str, value: &str) -> Result<()> {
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
        "--constraint" => placement.constraints.push(value.into()),
        "--constraint-rm" => placement.constraints.retain(|constraint| *constraint != value),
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

/// Changes one setting of updates or rollbacks, such as `delay`.
fn apply_to_update(config: &mut UpdateConfig, setting: &str, value: &str) -> Result<()> {
    match setting {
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
        _ => bail!("unknown flag {setting} of an update"),
    }
    Ok(())
}
