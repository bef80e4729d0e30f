//! The protections of a failed deployment that its automatic rollback has kept.

use types::route::{self, Route};
use types::service::labels::ROUTE;
use types::{ChangePlan, Service};

/// The warnings for the routes of these services that admit fewer visitors than before the `plan`.
pub(super) fn kept(plan: &ChangePlan, services: &[&Service]) -> Vec<String> {
    let field = format!("Labels.{ROUTE}");
    let mut warnings = vec![];
    for service in services.iter().filter(|service| service.present_deployment().is_automatic) {
        let objects = plan.objects.iter().filter(|object| object.name == service.spec.name);
        let mut changes = objects.flat_map(|object| &object.fields);
        let label =
            changes.find(|change| change.field == field).and_then(|change| change.old.as_ref());
        let Some(earlier) = label.and_then(|label| route::list(label).ok()) else { continue };
        let routes = service.spec.routes();
        let is_stricter = |now: &&Route| {
            let was = earlier.iter().find(|old| old.has_name_of(now));
            now.is_protected()
                && was.is_none_or(|old| old.auth != now.auth || old.allow != now.allow)
        };
        warnings.extend(routes.iter().filter(is_stricter).map(|route| {
            format!(
                "warning: route {} keeps its protection ({}), because a rollback opens nothing",
                route.name(),
                route.protection().join(", ")
            )
        }));
        let removed = earlier.iter().filter(|old| !routes.iter().any(|now| now.has_name_of(old)));
        warnings.extend(removed.map(|route| {
            format!(
                "warning: route {} stays removed, because a rollback opens nothing",
                route.name()
            )
        }));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use types::change_plan::{FieldChange, ObjectPlan};
    use types::deployment::Deployment;

    use super::*;

    #[test]
    fn protections_that_outlast_an_automatic_rollback_are_named() {
        let mut web = types::testing::service(1);
        web.spec.set_routes(&route::list("a.test,allow=::1 b.test,allow=::1").unwrap());
        let old = Some("a.test,allow=::1 b.test c.test".to_owned());
        let fields = vec![FieldChange { field: "Labels.swarm.route".to_owned(), old, new: None }];
        let object = ObjectPlan { name: "web".to_owned(), fields, ..ObjectPlan::default() };
        let plan = ChangePlan { objects: vec![object], ..ChangePlan::default() };
        assert!(kept(&plan, &[&web]).is_empty());
        web.deployment = Some(Deployment { is_automatic: true, ..Deployment::default() });
        let text = kept(&plan, &[&web]).concat();
        assert!(text.contains("b.test keeps its protection (only ::1)"), "{text}");
        assert!(text.contains("c.test stays removed") && !text.contains("a.test"), "{text}");
    }
}
