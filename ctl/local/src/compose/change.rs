//! The second half of `up`: stops old containers and starts new ones. If a new container does not
//! start, its predecessor runs again.
//!
//! A step changes one container; [`super::plan`] has created the new ones. An old container is set
//! aside (renamed and stopped), and only removed after its successor has started. After a failure,
//! [`super::undo`] restores it. After a crash, the next command recognizes both by their names. An
//! orphan is a container of a service that the files no longer have.
//!
//! ```text
//!              old container                 new container
//! planned      web-1, runs                   web-1.replacement
//! set aside    web-1.replaced, stopped       web-1.replacement
//! started      web-1.replaced, stopped       web-1, runs
//! done         removed                       web-1, runs
//! ```

use compose::Service;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::local::{Container, State};

use super::application::{
    AnonymousVolumes, Application, OLD_SUFFIX, Timeout, remove, remove_silently, stop,
};
use super::hooks;
use super::interrupts::Interrupts;
use super::plan::{Action, NewContainer, Plan, Step, UpOptions};
use super::undo::{Progress, steps_to_undo};
use crate::container::foreground;

impl Application {
    /// Makes the containers of services match the compose files, and starts them.
    pub(super) async fn up(
        &self,
        services: &[&Service],
        options: &UpOptions,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let mut plan = Plan::new(self, options);
        let mut progress = Progress::default();
        let mut result = interrupts.cancellable(plan.add_steps(services)).await;
        let steps = &plan.steps;
        if result.is_ok() {
            result = Box::pin(self.apply_steps(steps, options, &mut progress, interrupts)).await;
        }
        let is_complete = result.is_ok();
        let mut errors: Vec<Error> = result.err().into_iter().collect();
        // After a success, there is no step to undo.
        let to_undo = steps_to_undo(steps, &progress);
        errors.extend(self.undo(steps, &to_undo, &progress).await);
        // The steps that stay no longer need their old containers.
        for step in progress.kept_steps(steps, &to_undo) {
            if let Some(old) = progress.set_aside_by(step) {
                let removal = remove_silently(&self.connection, &old.id, AnonymousVolumes::Keep);
                errors.extend(removal.await.err());
            }
        }
        for orphan in options.orphans.iter().filter(|orphan| progress.is_set_aside(orphan)) {
            let outcome = if is_complete {
                remove(&self.connection, orphan, AnonymousVolumes::Keep).await
            } else {
                self.restore_orphan(orphan, steps, &to_undo, &progress).await
            };
            errors.extend(outcome.err());
        }
        Error::join(errors)
    }

    /// Applies all steps. A signal only takes effect between two steps and in hooks, because half a
    /// step leaves a service without a container until it is undone.
    async fn apply_steps(
        &self,
        steps: &[Step<'_>],
        options: &UpOptions,
        progress: &mut Progress,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        for orphan in &options.orphans {
            self.set_aside(orphan, options.timeout, progress).await?;
        }
        for (index, step) in steps.iter().enumerate() {
            interrupts
                .cancellable(self.wait_for_dependencies(step, &steps[..index], options))
                .await?;
            if let (Action::Create(_), Some(old)) = (&step.action, &step.old) {
                output::note(format_args!("Replacing container {}", old.name));
                self.set_aside(old, options.timeout, progress).await?;
            }
            Box::pin(self.run_init_containers(step, &steps[..index], interrupts)).await?;
            self.apply_step(step, options.timeout).await?;
            progress.done_count += 1;
            // The step stays if this fails, because the new container may have changed its data.
            self.finish_start(step, interrupts).await?;
            // The old container is removed now, unless its service shares namespaces with another
            // one of this `up`. Such containers are only restored together, so they all stay.
            let is_coupled = |other: &Step| {
                step.owns_namespaces_of(other.service) || other.owns_namespaces_of(step.service)
            };
            if let Some(old) = &step.old
                && !steps.iter().any(is_coupled)
                && progress.is_set_aside(old)
            {
                progress.set_aside.remove(&old.id);
                remove_silently(&self.connection, &old.id, AnonymousVolumes::Keep).await?;
            }
        }
        Ok(())
    }

    /// Waits for the dependencies of a service, if this is its first step.
    async fn wait_for_dependencies(
        &self,
        step: &Step<'_>,
        earlier_steps: &[Step<'_>],
        options: &UpOptions,
    ) -> Result<(), Error> {
        let has_earlier_step =
            |service: &str| earlier_steps.iter().any(|other| other.service.name == service);
        if has_earlier_step(&step.service.name) {
            return Ok(());
        }
        // The step of a service that `up` is not run for only exists as a dependency changes.
        let waits_for_all = step.is_selected && !options.skips_dependencies;
        for dependency in step.service.dependencies() {
            // Even with `--no-deps`, a dependency is awaited if this `up` has a step for it.
            if waits_for_all || has_earlier_step(&dependency.service) {
                self.wait_for_dependency(dependency).await?;
            }
        }
        Ok(())
    }

    /// Renames and stops a container to free its name and ports, but keeps it for an undo.
    async fn set_aside(
        &self,
        container: &Container,
        timeout: Timeout,
        progress: &mut Progress,
    ) -> Result<(), Error> {
        self.pre_stop(container).await;
        self.rename(&container.id, &format!("{}{OLD_SUFFIX}", container.name)).await?;
        progress.set_aside.insert(container.id.clone());
        stop(&self.connection, &container.id, timeout).await
    }

    /// Runs `pre_start` if the container of a step has never run.
    async fn run_init_containers(
        &self,
        step: &Step<'_>,
        earlier_steps: &[Step<'_>],
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let id = match (&step.action, &step.old) {
            (Action::Create(new), _) => &new.id,
            (Action::Keep, Some(old)) if old.state() == State::Created => &old.id,
            _ => return Ok(()),
        };
        let service = step.service;
        let is_first = earlier_steps.last().is_none_or(|last| last.service.name != service.name);
        for init in service.hooks.pre_start.iter().filter(|init| is_first || init.is_per_replica) {
            self.pre_start(service, init, id, interrupts).await?;
        }
        Ok(())
    }

    /// Runs `post_start` if a step has started a container. A restart includes its hooks.
    async fn finish_start(
        &self,
        step: &Step<'_>,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let commands = &step.service.hooks.post_start;
        let (id, name) = match (&step.action, &step.old) {
            _ if commands.is_empty() => return Ok(()),
            (Action::Create(new), _) => (&new.id, &new.name),
            (Action::Keep, Some(old)) if !step.was_running() => (&old.id, &old.name),
            _ => return Ok(()),
        };
        interrupts.cancellable(hooks::post_start(&self.connection, commands, id, name)).await
    }

    async fn apply_step(&self, step: &Step<'_>, timeout: Timeout) -> Result<(), Error> {
        match (&step.action, &step.old) {
            (Action::Create(new), _) => self.start_new(new).await,
            (Action::Keep, Some(old)) if step.was_running() => {
                output::note(format_args!("Container {} is up to date", old.name));
                Ok(())
            }
            (Action::Keep, Some(old)) => start(&self.connection, &old.id, &old.name).await,
            (Action::Restart, Some(old)) => self.restart(old, timeout).await,
            (Action::Remove, Some(old)) => {
                self.pre_stop(old).await;
                stop(&self.connection, &old.id, timeout).await?;
                remove(&self.connection, old, AnonymousVolumes::Keep).await
            }
            // The plan only has these actions for an existing container.
            (Action::Keep | Action::Restart | Action::Remove, None) => Ok(()),
        }
    }

    async fn start_new(&self, new: &NewContainer) -> Result<(), Error> {
        if !new.has_final_name {
            self.rename(&new.id, &new.name).await?;
        }
        start(&self.connection, &new.id, &new.name).await
    }
}

pub(super) async fn start(connection: &Connection, id: &str, name: &str) -> Result<(), Error> {
    // The error has an exit code for one container, such as 127, which `up` must not exit with.
    foreground::start(connection, id)
        .await
        .map_err(|error| Error::Failed(format!("container {name}: {error}")))?;
    output::note(format_args!("Container {name} started"));
    Ok(())
}
