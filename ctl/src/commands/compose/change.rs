//! The second half of `up`: stops old containers and starts new ones. If a new container does not
//! start, its predecessor runs again.
//!
//! [`super::plan`] has already created the new containers. An old container is set aside first, and
//! is only removed after its successor has started. After a failure, [`super::undo`] restores it.
//! After a crash, the next command recognizes both containers by the ends of their names.
//!
//! ```text
//!              old container                 new container
//! planned      web-1, runs                   web-1.replacement
//! set aside    web-1.replaced, stopped       web-1.replacement
//! started      web-1.replaced, stopped       web-1, runs
//! done         removed                       web-1, runs
//! ```

use compose::Service;
use proto::local::Container;

use super::application::{Application, REPLACED, Timeout, UnnamedVolumes, discard, remove, stop};
use super::interrupts::Interrupts;
use super::plan::{Action, NewContainer, Plan, Step, UpOptions};
use super::undo::{Progress, undone};
use crate::commands::container::foreground;
use crate::connection::connect::Connection;
use crate::error::Error;
use crate::output;

impl Application {
    /// Makes the containers of services match the files, and starts them.
    pub(super) async fn up(
        &self,
        services: &[&Service],
        options: &UpOptions,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let mut plan = Plan::new(self, options);
        let mut progress = Progress::default();
        let mut result = interrupts.cancel(plan.add(services)).await;
        let steps = &plan.steps;
        if result.is_ok() {
            result = Box::pin(self.take_all(steps, options, &mut progress, interrupts)).await;
        }
        let is_complete = result.is_ok();
        let mut errors: Vec<Error> = result.err().into_iter().collect();
        let undone = undone(steps, &progress);
        errors.extend(self.undo(steps, &undone, &progress).await);
        for step in progress.staying(steps, &undone) {
            if let Some(old) = progress.set_aside_by(step) {
                errors.extend(discard(&self.connection, &old.id, UnnamedVolumes::Keep).await.err());
            }
        }
        for orphan in options.orphans.iter().filter(|orphan| progress.is_set_aside(orphan)) {
            let result = if is_complete {
                remove(&self.connection, orphan, UnnamedVolumes::Keep).await
            } else {
                self.restore_orphan(orphan, steps, &undone, &progress).await
            };
            errors.extend(result.err());
        }
        Error::join(errors)
    }

    /// Takes all steps. A signal only takes effect between two steps, because half a step leaves a
    /// service without a container.
    async fn take_all(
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
            interrupts.cancel(self.wait_for_dependencies(step, &steps[..index], options)).await?;
            self.take(step, options.timeout, progress).await?;
            progress.done += 1;
            // Old containers with common namespaces can only be restored together, so they are kept
            // until all steps are complete.
            let is_tied = |other: &Step| step.hosts(other.service) || other.hosts(step.service);
            if let Some(old) = &step.old
                && !steps.iter().any(is_tied)
                && progress.set_aside.remove(&old.id)
            {
                discard(&self.connection, &old.id, UnnamedVolumes::Keep).await?;
            }
        }
        Ok(())
    }

    /// Waits for the dependencies of a service, if this is its first step.
    async fn wait_for_dependencies(
        &self,
        step: &Step<'_>,
        earlier: &[Step<'_>],
        options: &UpOptions,
    ) -> Result<(), Error> {
        let is_earlier = |service: &str| earlier.iter().any(|other| other.service.name == service);
        if is_earlier(&step.service.name) {
            return Ok(());
        }
        for dependency in step.service.dependencies() {
            if step.is_selected && !options.skips_dependencies || is_earlier(&dependency.service) {
                self.wait_for(dependency).await?;
            }
        }
        Ok(())
    }

    /// Frees the name and the ports of a container, and keeps it for the case of a failure.
    async fn set_aside(
        &self,
        container: &Container,
        timeout: Timeout,
        progress: &mut Progress,
    ) -> Result<(), Error> {
        self.rename(&container.id, &format!("{}{REPLACED}", container.name)).await?;
        progress.set_aside.insert(container.id.clone());
        stop(&self.connection, &container.id, timeout).await
    }

    async fn take(
        &self,
        step: &Step<'_>,
        timeout: Timeout,
        progress: &mut Progress,
    ) -> Result<(), Error> {
        match (&step.action, &step.old) {
            (Action::Create(new), Some(old)) => {
                output::note(format_args!("Replacing container {}", old.name));
                self.set_aside(old, timeout, progress).await?;
                self.start_new(new).await
            }
            (Action::Create(new), None) => self.start_new(new).await,
            (Action::Keep, Some(old)) if step.was_running() => {
                output::note(format_args!("Container {} is up to date", old.name));
                Ok(())
            }
            (Action::Keep, Some(old)) => self.start(&old.id, &old.name).await,
            (Action::Restart, Some(old)) => self.restart(old, timeout).await,
            (Action::Remove, Some(old)) => {
                stop(&self.connection, &old.id, timeout).await?;
                remove(&self.connection, old, UnnamedVolumes::Keep).await
            }
            (Action::Keep | Action::Restart | Action::Remove, None) => Ok(()),
        }
    }

    async fn start_new(&self, new: &NewContainer) -> Result<(), Error> {
        if !new.has_name {
            self.rename(&new.id, &new.name).await?;
        }
        self.start(&new.id, &new.name).await
    }

    pub(super) async fn start(&self, id: &str, name: &str) -> Result<(), Error> {
        start(&self.connection, id, name).await
    }
}

pub(super) async fn start(connection: &Connection, id: &str, name: &str) -> Result<(), Error> {
    let started = foreground::start(connection, id).await;
    // The error of a program has an exit code that is only meaningful for a single container.
    started.map_err(|error| Error::Failed(format!("container {name}: {error}")))?;
    output::note(format_args!("Container {name} started"));
    Ok(())
}
