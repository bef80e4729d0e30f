//! Lets the updates of services continue against the objections to the stop of their tasks.

use store::Action;
use types::Service;
use types::deployment::Rollout;
use types::stack::STACK_LABEL;

use crate::{ControlApi, Error, key};

impl ControlApi {
    /// Lets the present update of each service stop tasks although a member of their set is down, or
    /// a migration runs. Later updates wait again.
    pub async fn stop_anyway(&self, keys: &[String]) -> Result<(), Error> {
        for key in keys {
            self.propose_with_retries(|| {
                let state = self.state();
                let service = key::service(&state, key)?;
                if let Some(stack) = service.spec.labels.get(STACK_LABEL) {
                    self.check_open_stack(&self.store.state(), stack)?;
                }
                let stops_anyway_until = service.spec_version.index;
                let rollout = Some(Rollout { stops_anyway_until, ..service.rollout() });
                let changed = Service { rollout, ..Service::clone(service) };
                Ok((vec![Action::Update(changed.into())], ()))
            })
            .await?;
        }
        Ok(())
    }
}
