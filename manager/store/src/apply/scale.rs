//! The number of replicas of services that the autoscaler owns, which are those with `scaling`.
//! `Service::keep_scale` clamps a number to the autoscaler's limits, and stores the reason for it.

use types::autoscale::Scaling;
use types::service::ServiceMode;
use types::{Service, ServiceId};

use super::Draft;

impl Draft {
    /// Does nothing if the service was removed or its autoscaling was turned off since the plan.
    pub(super) fn scale(&mut self, id: ServiceId, replicas: u64, scaling: &Scaling) {
        let autoscaled = self.state.service(id).filter(|service| service.scaling.is_some());
        let Some(stored) = autoscaled else { return };
        let mut service = Service::clone(stored);
        service.keep_scale(ServiceMode::Replicated { replicas }, Some(scaling));
        self.set_scaling_time(&mut service);
        self.put(service.into());
    }

    /// Keeps the stored number of replicas in an update, if the autoscaler owns it. Scaling does
    /// not change the version of a service, so the update may contain an outdated number.
    pub(super) fn keep_autoscaled_replicas(&self, updated: &mut Service, stored: &Service) {
        if updated.scaling.is_some() {
            updated.keep_scale(stored.spec.mode, stored.scaling.as_ref());
        }
        self.set_scaling_time(updated);
    }

    /// Gives a change of the number of replicas the time of its transaction, unless it has a time.
    pub(super) fn set_scaling_time(&self, service: &mut Service) {
        if let Some(scaling) = &mut service.scaling
            && !scaling.since.is_set()
        {
            scaling.since = self.now;
        }
    }
}
