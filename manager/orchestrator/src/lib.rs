//! Orchestrator: creates and removes tasks to match the desired state of services. Implements
//! restarts, updates and the task history.
//!
//! Each of its control loops is a [`store::Planner`]:
//!
//! * [`Orchestrator`] is the only component that creates tasks and sets their desired state. It
//!   plans one service at a time. First it determines the slots (`replicated`, `global`, `job`).
//!   Then it processes each slot, either as part of an update (`update`) or by checking its current
//!   task (`supervise`). During a paused update, or a canary or blue-green deployment (`trial`),
//!   slots are only kept running (`held`).
//! * [`Results`] stores the success or failure of deployments that no rolling update monitors, such
//!   as new services and jobs.
//! * [`Releases`] returns the services of a failed release together.
//! * [`ErrorRates`] adds up the requests and errors of the new version in a trial.
//! * [`Autoscaler`] sets the number of replicas from the load that nodes report.
//! * [`JobStarter`] starts the runs of scheduled jobs, and removes old one-off jobs.
//! * [`Enforcer`] rejects tasks whose node no longer meets their requirements.
//! * [`Reaper`] deletes tasks that are no longer needed.
//! * [`VersionReaper`] deletes versions of secrets and configs that no task uses.
//! * [`StackReaper`] deletes networks that a removed stack leaves behind.
//!
//! Apart from reported loads and requests, plans depend only on the stored state. The loops only
//! remember which parts to process next, so a new leader can plan everything again from the store.
//!
//! # Differences from Docker's swarm mode
//!
//! * Tasks of nodes that are down, drained or removed are replaced without delay and regardless of
//!   the restart condition, and do not count as restart attempts. The restart policy applies to the
//!   end of a task, not to the failure of its node.
//! * A node that was down keeps the tasks whose replacements have not taken over ([`reinstate()`]).
//! * A service with the update order start-first keeps its tasks on a drained node until their
//!   replacements run.
//! * A replacement waits for its predecessor to stop: up to a minute after the restart delay, or
//!   longer if its stop grace period requires that.
//! * A task that fails while it waits for an update is restarted with its previous spec. Docker
//!   uses the new one, which bypasses parallelism and failure detection, even in a paused update.
//! * A task that completes is not a failed update if the restart condition is `none` or
//!   `on-failure`. A failed rollback remains paused, regardless of its failure action.
//! * If an update waits for a task, its status message contains the reason.
//! * The tasks of a job have the desired state RUNNING instead of COMPLETE. A job's slots start at
//!   1, its history has the same limit as that of other services, and the limit of restarts also
//!   applies to global jobs.
//! * A rejected task is restarted at most once per second, even if the restart delay is 0.

mod autoscaler;
mod batch;
mod calendar;
mod drain;
mod enforcer;
mod error_rates;
mod exposed;
mod global;
mod held;
mod job;
mod job_starter;
mod moving;
mod orchestrator;
mod progress;
mod reaper;
mod reinstate;
mod releases;
mod removal;
mod replicated;
mod restart;
mod results;
mod revision;
mod sequence;
mod service_context;
mod service_plan;
mod slot;
mod stacks;
mod supervise;
mod timetable;
mod trial;
mod turns;
mod unreachable;
mod update;
mod versions;
mod work_queue;

#[cfg(test)]
mod fixture;

pub use autoscaler::Autoscaler;
pub use calendar::{Calendar, InvalidSchedule};
pub use enforcer::Enforcer;
pub use error_rates::ErrorRates;
pub use global::has_slot_on;
pub use job::{active_runs, has_failed, next_run};
pub use job_starter::JobStarter;
pub use orchestrator::Orchestrator;
pub use progress::task_progress;
pub use reaper::Reaper;
pub use reinstate::reinstate;
pub use releases::Releases;
pub use results::Results;
pub use revision::is_up_to_date;
pub use stacks::StackReaper;
pub use timetable::Timetable;
pub use versions::VersionReaper;
