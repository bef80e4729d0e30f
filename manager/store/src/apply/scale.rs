//! The number of replicas of services that the autoscaler owns, which are those with `scaling`.
//! `Service::keep_scale` sets the given number within the limits of the service, with its reason.

use types::autoscale::Scaling;
use types::service::ServiceMode;
use types::{Service, ServiceId};

use super::Step;

impl Step {
    pub(super) fn scale(&mut self, id: ServiceId, replicas: u64, scaling: &Scaling) {
        let Some(stored) = self.state.service(id).filter(|service| service.scaling.is_some())
        else {
            return;
        };
        let mut service = Service::clone(stored);
        service.keep_scale(ServiceMode::Replicated { replicas }, Some(scaling));
        self.set_scaling_time(&mut service);
        self.put(service.into());
    }

    /// Keeps the stored number of replicas in an update, if the autoscaler owns it. Scaling does
    /// not change the version of a service, so the update may contain an outdated number.
    pub(super) fn keep_autoscaled_replicas(&self, service: &mut Service, old: &Service) {
        if service.scaling.is_some() {
            service.keep_scale(old.spec.mode, old.scaling.as_ref());
        }
        self.set_scaling_time(service);
    }

    /// Sets the time of a change of the number of replicas, which the proposer leaves unset.
    pub(super) fn set_scaling_time(&self, service: &mut Service) {
        if let Some(scaling) = service.scaling.as_mut().filter(|scaling| !scaling.since.is_set()) {
            scaling.since = self.now;
        }
    }
}
