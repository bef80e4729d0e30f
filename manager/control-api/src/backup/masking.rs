//! Keeps the backups of other stacks out of a stack that masks its copies.

use types::risk::{Risk, RiskKind};
use types::stack::STACK_LABEL;

use super::RestoreService;
use crate::risks::consent;
use crate::{ControlApi, Error, key};

impl ControlApi {
    /// Fails if a restore would bypass the job that masks the data, unless the user accepts that.
    pub(super) fn accept_origin(&self, request: RestoreService<'_>) -> Result<(), Error> {
        let state = self.state();
        let spec = &key::service(&state, request.key)?.spec;
        let Some((origin, stack)) = request.origin.zip(spec.labels.get(STACK_LABEL)) else {
            return Ok(());
        };
        let source = &origin.service;
        let is_own = *source == spec.name || source.starts_with(&format!("{stack}_"));
        if is_own || state.masking_services(stack).is_empty() {
            return Ok(());
        }
        let problem = format!("stack {stack} would get the data of {source:.70} as it is");
        let other = state.service_by_name(source).and_then(|own| own.spec.labels.get(STACK_LABEL));
        let other = other.map_or("SOURCE", String::as_str);
        let remedy = format!("use `swarmctl stack copy {other} {stack}`, which masks it");
        let mut risks = [Risk::new(RiskKind::Unmasked, "", stack, problem, &remedy)];
        self.accepted.accept(&mut risks);
        consent::check(&risks)
    }
}

#[cfg(test)]
mod tests {
    use types::backup::{Origin, RestoreKind};
    use types::risk::RiskKinds;
    use types::service::ServiceMode;
    use types::service::labels::AFTER_COPY;
    use types::{Service, ServiceId};

    use super::*;
    use crate::testing::{Fixture, service_named};

    #[tokio::test]
    async fn data_of_another_stack_does_not_bypass_the_masking_job() {
        let fixture = Fixture::single_manager().await;
        for (number, name) in [(1, "shop_db"), (2, "staging_db"), (3, "staging_mask")] {
            let (stack, key) = name.split_once('_').unwrap();
            let mut spec = service_named(name);
            spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            if key == "mask" {
                spec.labels.insert(AFTER_COPY.to_owned(), "true".to_owned());
                spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
            }
            fixture.insert(Service::new(ServiceId::from_number(number), spec)).await;
        }
        for (source, key, kind, is_refused) in [
            ("shop_db", "staging_db", RestoreKind::Replace, true),
            ("shop_db", "staging_db", RestoreKind::SwitchedOff, true),
            ("shop_db", "staging_db", RestoreKind::Copy, true),
            ("staging_old", "staging_db", RestoreKind::Replace, false),
            ("renamed_db", "shop_db", RestoreKind::Replace, false),
        ] {
            let origin = Origin { service: source.to_owned(), ..Origin::default() };
            let request = RestoreService {
                key,
                slot: None,
                snapshot: "",
                replay: None,
                origin: Some(&origin),
                to: None,
                kind,
                repeats_migrations: false,
                paths: &[],
            };
            // The other requests fail later, because the swarm has no backups.
            let api = fixture.api.clone().accepting(RiskKinds::default());
            let error = api.restore_service(request).await.unwrap_err().to_string();
            assert_eq!(
                error.contains("stack copy shop staging"),
                is_refused,
                "{source} to {key}: {error}"
            );
            api.accepting("unmasked".parse().unwrap()).accept_origin(request).unwrap();
        }
    }
}
