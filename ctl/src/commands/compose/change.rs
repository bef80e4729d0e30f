//! The second half of `up`: stops old containers and starts new ones. If one does not start, the old one runs
//! again.

use std::collections::BTreeSet;

use compose::Service;
use proto::local::Container;

use super::application::{Application, REPLACED, discard, remove, stop};
use super::interrupts::Interrupts;
use super::plan::{Action, NewContainer, Plan, Step, UpOptions};
use crate::commands::container::foreground;
use crate::commands::container::ls::is_running;
use crate::error::Error;
use crate::output;

/// How far the steps have come.
#[derive(Default)]
struct Progress {
    /// Number of complete steps.
    done: usize,
    /// Steps whose old container is stopped, has another name, and still exists.
    set_aside: BTreeSet<usize>,
    /// Number of orphans that are stopped and have another name.
    orphans: usize,
}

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
        let replaced = progress.set_aside.difference(&undone);
        for old in replaced.filter_map(|index| steps[*index].old.as_ref()) {
            errors.extend(discard(&self.connection, &old.id, false).await.err());
        }
        // A service that was only renamed has the volumes of its orphan.
        let has_new_data = steps[..progress.done].iter().any(Step::has_new_data);
        for orphan in &options.orphans[..progress.orphans] {
            let result = if is_complete {
                remove(&self.connection, orphan, false).await
            } else {
                self.restore_orphan(orphan, has_new_data).await
            };
            errors.extend(result.err());
        }
        Error::join(errors)
    }

    async fn restore_orphan(&self, orphan: &Container, has_new_data: bool) -> Result<(), Error> {
        self.rename(&orphan.id, &orphan.name).await?;
        if !is_running(orphan) {
            return Ok(());
        }
        if has_new_data {
            return Err(Error::Failed(format!(
                "container {0} stays stopped, because a new one may use its data: if not, run \
                 \"swarmctl start {0}\"",
                orphan.name
            )));
        }
        self.start(&orphan.id, &orphan.name).await
    }

    /// A signal ends this between two steps, because half a step leaves a service without a container.
    async fn take_all(
        &self,
        steps: &[Step<'_>],
        options: &UpOptions,
        progress: &mut Progress,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        for orphan in &options.orphans {
            let aside = format!("{}{REPLACED}", orphan.name);
            self.rename(&orphan.id, &aside).await?;
            progress.orphans += 1;
            stop(&self.connection, &orphan.id).await?;
        }
        for (index, step) in steps.iter().enumerate() {
            let (service, earlier) = (step.service, &steps[..index]);
            let is_first = earlier
                .last()
                .is_none_or(|last| last.service.name != service.name);
            let dependencies = async {
                for dependency in service.dependencies().iter().filter(|_| is_first) {
                    let is_its_step = |other: &Step| other.service.name == dependency.service;
                    if step.is_selected || earlier.iter().any(is_its_step) {
                        self.wait_for(dependency).await?;
                    }
                }
                Ok(())
            };
            interrupts.cancel(dependencies).await?;
            self.take(step, progress).await?;
            progress.done += 1;
            // Containers with common namespaces can only return together, so they stay until the end.
            let is_tied = |other: &Step| step.hosts(other.service) || other.hosts(service);
            if let Some(old) = &step.old
                && !steps.iter().any(is_tied)
                && progress.set_aside.remove(&index)
            {
                discard(&self.connection, &old.id, false).await?;
            }
        }
        Ok(())
    }

    async fn take(&self, step: &Step<'_>, progress: &mut Progress) -> Result<(), Error> {
        match (&step.action, &step.old) {
            (Action::Create(new), Some(old)) => {
                output::note(format_args!("Replacing container {}", old.name));
                let aside = format!("{}{REPLACED}", old.name);
                self.rename(&old.id, &aside).await?;
                progress.set_aside.insert(progress.done);
                stop(&self.connection, &old.id).await?;
                self.start_new(new).await
            }
            (Action::Create(new), None) => self.start_new(new).await,
            (Action::Keep, Some(old)) if step.was_running() => {
                output::note(format_args!("Container {} is up to date", old.name));
                Ok(())
            }
            (Action::Keep, Some(old)) => self.start(&old.id, &old.name).await,
            (Action::Restart, Some(old)) => self.restart(old).await,
            (Action::Remove, Some(old)) => remove(&self.connection, old, false).await,
            (Action::Keep | Action::Restart | Action::Remove, None) => Ok(()),
        }
    }

    async fn start_new(&self, new: &NewContainer) -> Result<(), Error> {
        if !new.has_name {
            self.rename(&new.id, &new.name).await?;
        }
        self.start(&new.id, &new.name).await
    }

    async fn start(&self, id: &str, name: &str) -> Result<(), Error> {
        let started = foreground::start(&self.connection, id).await;
        // The error of a program has an exit code that is only meaningful for a single container.
        started.map_err(|error| Error::Failed(format!("container {name}: {error}")))?;
        output::note(format_args!("Container {name} started"));
        Ok(())
    }

    /// Removes the new containers of steps, and restores the old ones. One failure does not prevent the rest.
    async fn undo(
        &self,
        steps: &[Step<'_>],
        undone: &BTreeSet<usize>,
        progress: &Progress,
    ) -> Vec<Error> {
        let mut errors = vec![];
        for new in undone
            .iter()
            .rev()
            .filter_map(|index| steps[*index].new_container())
        {
            // The unnamed volumes of one that has not run are empty, or have a name in its spec.
            let with_volumes = true;
            errors.extend(discard(&self.connection, &new.id, with_volumes).await.err());
        }
        let mut restored: Vec<&Step> = vec![];
        for index in undone {
            let step = &steps[*index];
            let Some(old) = &step.old else { continue };
            let is_set_aside = progress.set_aside.contains(index);
            if is_set_aside {
                errors.extend(self.rename(&old.id, &old.name).await.err());
            }
            let is_cut_off = restored.iter().any(|owner| owner.hosts(step.service));
            let mut staying = progress
                .set_aside
                .difference(undone)
                .map(|index| &steps[*index]);
            if let Some(owner) = staying.find(|owner| owner.hosts(step.service)) {
                errors.push(Error::Failed(format!(
                    "container {} is down until the next successful \"up\": it needs the previous container \
                     of {}, whose data may have changed",
                    old.name, owner.service.name
                )));
            } else if step.was_running() && (is_set_aside || is_cut_off) {
                output::note(format_args!(
                    "Container {} keeps its previous settings",
                    old.name
                ));
                errors.extend(self.restart(old).await.err());
                restored.push(step);
            }
        }
        errors
    }
}

/// The steps that are not complete, and the complete ones that share namespaces with them. These stay too if
/// one of them has data, because a program that has run may have changed it for the new version.
fn undone(steps: &[Step], progress: &Progress) -> BTreeSet<usize> {
    let mut undone: BTreeSet<usize> = (progress.done..steps.len()).collect();
    let mut pending: Vec<usize> = undone.iter().copied().collect();
    while let Some(step) = pending.pop().map(|index| &steps[index]) {
        for (index, other) in steps.iter().enumerate().take(progress.done) {
            let is_needed = step.was_running()
                && other.hosts(step.service)
                && progress.set_aside.contains(&index);
            let is_cut_off = step.new_container().is_some() && step.hosts(other.service);
            if (is_needed || is_cut_off) && undone.insert(index) {
                pending.push(index);
            }
        }
    }
    let mut complete = undone.range(..progress.done);
    if complete.any(|index| steps[*index].has_new_data()) {
        return undone.split_off(&progress.done);
    }
    undone
}
