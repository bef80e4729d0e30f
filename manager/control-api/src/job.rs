//! Starts jobs on request, and describes their runs.

use std::sync::Arc;

use orchestrator::{Calendar, Timetable, active_runs, has_failed, next_run};
use store::{Action, Object, State};
use types::{Service, Timestamp};

use crate::{ControlApi, Error, key};

/// The runs of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobView {
    /// Number of runs that have not ended.
    pub active_runs: u64,
    /// Whether a task of the last run has failed and will not be restarted.
    pub has_failed: bool,
    /// The time of the next scheduled run; `None` if no run is scheduled.
    pub next_run: Option<Timestamp>,
}

impl ControlApi {
    /// Starts the next run of a job or a migration now.
    ///
    /// # Errors
    /// Fails if the service is neither, or if its schedule forbids a run while another one is
    /// active.
    pub async fn run_job(&self, key: &str) -> Result<Arc<Service>, Error> {
        let proposal = self.propose_with_retries(|| {
            let state = self.state();
            let service = key::service(&state, key)?;
            let name = &service.spec.name;
            // Such a command needs the grant exec, and only counts against limits until it ends.
            if service.spec.task.is_one_off() {
                return Err(Error::Precondition(format!(
                    "job {name} is a single command: repeat it with `swarmctl service run`"
                )));
            }
            if let Some(stack) = service.spec.labels.get(types::stack::STACK_LABEL) {
                self.check_open_stack(&self.store.state(), stack)?;
            }
            if service.is_migration() {
                let actions = crate::migration::repeat(&state, service, self.system.now());
                return Ok((actions, service.id));
            }
            if service.job_status.is_none() {
                return Err(Error::Precondition(format!("service {name} is not a job")));
            }
            let Some(next_status) = next_run(&state, service, self.system.now()) else {
                return Err(Error::Precondition(format!(
                    "job {name} is still running: wait for it, or change what happens with \
                     `service update --schedule-overlap`"
                )));
            };
            let changed = Service::clone(service).with_run(Some(next_status));
            Ok((vec![Action::Update(Object::from(changed))], service.id))
        });
        self.stored_service(proposal.await?)
    }
}

impl JobView {
    /// The runs of a service; `None` if it is not a job.
    pub(crate) fn new(state: &State, service: &Service, now: Timestamp) -> Option<Self> {
        let status = service.job_status?;
        let calendar =
            service.spec.schedule.as_ref().and_then(|schedule| Calendar::new(schedule).ok());
        Some(Self {
            active_runs: active_runs(state, service, now),
            has_failed: has_failed(state, service),
            next_run: calendar.and_then(|calendar| Timetable::new(&calendar, &status).next(now)),
        })
    }
}
