//! The results for a reader, which lack the values of variables and arguments. A deployer gets those
//! of its own services, because it sends them back with each update, but no others.

use std::sync::Arc;

use transport::authorize::Caller;
use types::one_off::owning_stack;
use types::{ChangePlan, Service, Task};

use crate::{ControlApi, ServiceProgress, ServiceView};

impl ControlApi {
    fn hides_values_of_stack(&self, stack: Option<&str>) -> bool {
        match &self.deployer {
            Some(deployer) => !stack.is_some_and(|stack| deployer.has_stack(stack)),
            None => self.caller == Caller::Reader,
        }
    }

    fn hides_values(&self, service: Option<&Arc<Service>>) -> bool {
        let stack = service.and_then(|service| owning_stack(&service.spec.labels));
        self.hides_values_of_stack(stack.map(String::as_str))
    }

    pub(crate) fn shown_service(&self, mut view: ServiceView) -> ServiceView {
        if self.hides_values(Some(&view.service)) {
            Arc::make_mut(&mut view.service).hide_values();
        }
        view
    }

    pub(crate) fn shown_task(&self, mut task: Arc<Task>) -> Arc<Task> {
        if self.hides_values(self.store.state().service(task.service_id)) {
            Arc::make_mut(&mut task).hide_values();
        }
        task
    }

    pub(crate) fn shown_changes(&self, stack: Option<&str>, mut changes: ChangePlan) -> ChangePlan {
        if self.hides_values_of_stack(stack) {
            types::hidden::hide_values(&mut changes);
        }
        changes
    }

    pub(crate) fn shown_progress(&self, mut progress: ServiceProgress) -> ServiceProgress {
        if self.hides_values(progress.service.as_ref().map(|view| &view.service)) {
            let state = self.store.state();
            for shown in &mut progress.tasks {
                let task = state.task(shown.id);
                let error = task.map(|task| task.spec.shown_error(shown.state, &shown.err));
                shown.err = error.unwrap_or_default();
            }
        }
        ServiceProgress {
            service: progress.service.map(|view| self.shown_service(view)),
            ..progress
        }
    }
}

#[cfg(test)]
mod tests {
    use store::Action;
    use types::task::HIDDEN;
    use types::{ServiceSpec, TaskState};

    use super::*;
    use crate::UpdateService;
    use crate::testing::{Fixture, service_named};

    fn with_password(password: &str) -> ServiceSpec {
        let mut spec = service_named("db");
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.env = vec![format!("PASSWORD={password}")];
        container.args = vec!["--password".to_owned(), password.to_owned()];
        spec
    }

    #[tokio::test]
    async fn reader_sees_no_value_of_a_variable_or_an_argument() {
        let fixture = Fixture::with_managers_and_workers(1, 0).await;
        let first = fixture.api.create_service(with_password("hunter1")).await.unwrap().service;
        let update = UpdateService::to(first.id, first.meta.version, with_password("hunter2"));
        let service = fixture.api.update_service(update).await.unwrap().service;
        let mut task = Task::new(types::TaskId::from_number(1), &service, 1);
        task.status.state = TaskState::Failed;
        task.status.err = "invalid option hunter2".to_owned();
        fixture.commit(Action::Create(task.clone().into())).await;
        for (caller, sees_values) in [(Caller::Operator, true), (Caller::Reader, false)] {
            let api = fixture.api.as_caller(caller);
            for answer in [
                format!("{:?}", api.list_services(&[]).unwrap()),
                format!("{:?}", api.get_service("db").unwrap()),
                format!("{:?}", api.service_history("db").unwrap()),
                format!("{:?}", api.watch_service("db").unwrap().next().await),
                format!("{:?}", api.list_tasks(&[], &[], &[]).unwrap()),
                format!("{:?}", api.get_task(task.id.as_str()).unwrap()),
            ] {
                assert_eq!(answer.contains("hunter"), sees_values, "{answer}");
                assert_eq!(
                    answer.contains(&format!("PASSWORD={HIDDEN}")),
                    !sees_values,
                    "{answer}"
                );
            }
        }
    }
}
