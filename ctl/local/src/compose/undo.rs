//! After a failed `up`: decides which old containers return, and restores them.
//!
//! A step of `up` changes one container. It sets the old one aside, which stops and renames it, and
//! starts the new one. An orphan is a container of a service that the compose files no longer have.

use std::collections::BTreeSet;

use ctl_client::error::Error;
use ctl_client::output;
use proto::local::Container;

use super::application::{AnonymousVolumes, Application, Timeout, displaced_name, remove_silently};
use super::change::start;
use super::plan::Step;
use crate::container::ls::is_running;

/// How far the steps have come.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) done_count: usize,
    /// IDs of the old containers and orphans that are stopped, have another name, and still exist.
    pub(super) set_aside: BTreeSet<String>,
}

impl Progress {
    pub(super) fn is_set_aside(&self, container: &Container) -> bool {
        self.set_aside.contains(&container.id)
    }

    /// The old container of a step, if it is set aside.
    pub(super) fn set_aside_by<'a>(&self, step: &'a Step) -> Option<&'a Container> {
        step.old.as_ref().filter(|old| self.is_set_aside(old))
    }

    /// The complete steps that stay, because they are not in `to_undo`.
    pub(super) fn kept_steps<'a, 's>(
        &self,
        steps: &'a [Step<'s>],
        to_undo: &BTreeSet<usize>,
    ) -> Vec<&'a Step<'s>> {
        let indexes = (0..self.done_count).filter(|index| !to_undo.contains(index));
        indexes.map(|index| &steps[index]).collect()
    }
}

/// The indexes of the steps to undo: the incomplete ones, and the complete ones that share
/// namespaces with them. If the new container of any of those complete steps has writable data,
/// none of them is undone, because its program may already have migrated the data.
pub(super) fn steps_to_undo(steps: &[Step], progress: &Progress) -> BTreeSet<usize> {
    let mut to_undo: BTreeSet<usize> = (progress.done_count..steps.len()).collect();
    let mut unexamined: Vec<usize> = to_undo.iter().copied().collect();
    while let Some(step) = unexamined.pop().map(|index| &steps[index]) {
        for (index, other) in steps.iter().enumerate().take(progress.done_count) {
            // The old container of `step` needs the old container that owns its namespaces.
            let is_needed = step.was_running()
                && other.owns_namespaces_of(step.service)
                && progress.set_aside_by(other).is_some();
            // `other` has joined the namespaces of a new container that is removed.
            let is_cut_off =
                step.new_container().is_some() && step.owns_namespaces_of(other.service);
            if (is_needed || is_cut_off) && to_undo.insert(index) {
                unexamined.push(index);
            }
        }
    }
    if to_undo.range(..progress.done_count).any(|index| steps[*index].adds_writable_data()) {
        return (progress.done_count..steps.len()).collect();
    }
    to_undo
}

impl Application {
    /// Removes the new containers of steps, and restores the old ones. One failure does not prevent
    /// the rest.
    pub(super) async fn undo(
        &self,
        steps: &[Step<'_>],
        to_undo: &BTreeSet<usize>,
        progress: &Progress,
    ) -> Vec<Error> {
        // The steps whose new container stays, and has replaced an old one.
        let mut replaced = progress.kept_steps(steps, to_undo);
        replaced.retain(|step| progress.set_aside_by(step).is_some());
        let undone_steps: Vec<&Step> = to_undo.iter().map(|index| &steps[*index]).collect();
        let mut errors = vec![];
        for new in undone_steps.iter().rev().filter_map(|step| step.new_container()) {
            // No data is lost: a container with writable data is only undone if it has not run, and
            // inherited volumes are named in its spec, so they are not removed.
            let removal = remove_silently(&self.connection, &new.id, AnonymousVolumes::Remove);
            errors.extend(removal.await.err());
        }
        let mut restored: Vec<&Step> = vec![];
        for step in undone_steps {
            let Some(old) = &step.old else { continue };
            let is_set_aside = progress.is_set_aside(old);
            if is_set_aside {
                errors.extend(self.rename(&old.id, &old.name).await.err());
            }
            // A restarted owner has new namespaces, so the containers that join them restart too.
            let is_cut_off = restored.iter().any(|owner| owner.owns_namespaces_of(step.service));
            if let Some(owner) =
                replaced.iter().find(|owner| owner.owns_namespaces_of(step.service))
            {
                errors.push(Error::Failed(format!(
                    "container {} is down until the next successful \"up\": it needs the previous container \
                     of {}, whose data may have changed",
                    old.name, owner.service.name
                )));
            } else if step.was_running() && (is_set_aside || is_cut_off) {
                output::note(format_args!("Container {} keeps its previous settings", old.name));
                errors.extend(self.restart(old, Timeout::default()).await.err());
                restored.push(step);
            }
        }
        errors
    }

    /// Gives an orphan its name back, and starts it again if it was running. It stays stopped if a
    /// new container has taken its name or may use its data.
    pub(super) async fn restore_orphan(
        &self,
        orphan: &Container,
        steps: &[Step<'_>],
        to_undo: &BTreeSet<usize>,
        progress: &Progress,
    ) -> Result<(), Error> {
        let name = &orphan.name;
        let has_name = |step: &&Step| step.new_container().is_some_and(|new| new.name == *name);
        if let Some(successor) = progress.kept_steps(steps, to_undo).into_iter().find(has_name) {
            let displaced = displaced_name(name, &orphan.id);
            self.rename(&orphan.id, &displaced).await?;
            return Err(Error::Failed(format!(
                "container {name} stays stopped as {displaced}, because service {} now has its name: \
                 the next successful \"up --remove-orphans\" removes it",
                successor.service.name
            )));
        }
        self.rename(&orphan.id, name).await?;
        if !is_running(orphan) {
            return Ok(());
        }
        // If a service was renamed in the files, its new container uses the orphan's volumes.
        if steps[..progress.done_count].iter().any(Step::adds_writable_data) {
            return Err(Error::Failed(format!(
                "container {name} stays stopped, because a new one may use its data: if not, run \
                 \"swarmctl start {name}\""
            )));
        }
        start(&self.connection, &orphan.id, name).await
    }
}

#[cfg(test)]
mod tests {
    use compose::{Input, Project, Target};
    use proto::local::State;

    use super::super::files::Machine;
    use super::super::plan::{Action, NewContainer};
    use super::*;

    const FILE: &str = "name: shop
services:
  db: {image: box}
  vpn: {image: box}
  web: {image: box, network_mode: 'service:vpn'}
  api: {image: box, network_mode: 'service:vpn'}
  probe: {image: box, pid: 'service:web'}
";

    fn project() -> Project {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("compose.yaml"), FILE).unwrap();
        let input = Input {
            files: vec!["compose.yaml".to_owned()],
            directory: directory.path().to_owned(),
            target: Target::Containers,
            ..Input::default()
        };
        Machine::default().load(&input).unwrap()
    }

    /// The step for `SERVICE[:DETAIL]`, which replaces a running container. Details: the old one is
    /// `stopped`, there is none (`added`), it is `kept`, or the new one has `data`.
    fn step<'a>(project: &'a Project, text: &str) -> Step<'a> {
        let (name, detail) = text.split_once(':').unwrap_or((text, ""));
        let state = if detail == "stopped" { State::Exited } else { State::Running };
        let old = Container { id: name.to_owned(), state: state.into(), ..Container::default() };
        let new = NewContainer {
            id: format!("new {name}"),
            number: 1,
            name: name.to_owned(),
            has_final_name: false,
            has_writable_data: detail == "data",
        };
        Step {
            service: project.services.iter().find(|service| service.name == name).unwrap(),
            is_selected: true,
            old: (detail != "added").then_some(old),
            action: if detail == "kept" { Action::Keep } else { Action::Create(new) },
        }
    }

    #[test]
    fn complete_steps_are_only_undone_for_shared_namespaces_without_data() {
        let project = project();
        // The steps, how many of them are complete, and the services that return to their old
        // containers.
        for (step_list, done_count, expected) in [
            ("vpn web", 2, ""),
            ("vpn web", 0, "vpn web"),
            ("db vpn web", 1, "vpn web"),
            ("vpn web db", 2, "db"),
            // The old `web` needs the old `vpn`, whose network namespace it joins.
            ("vpn web", 1, "vpn web"),
            ("vpn web:data", 1, "vpn web"),
            ("db:data vpn web", 2, "vpn web"),
            ("vpn db web", 2, "vpn web"),
            ("vpn web probe", 2, "vpn web probe"),
            ("vpn web:stopped", 1, "web"),
            ("vpn web:added", 1, "web"),
            ("vpn:kept web", 1, "web"),
            // `api` has joined the new `vpn`, which is removed.
            ("vpn api web", 2, "vpn api web"),
            ("vpn api:added web", 2, "vpn api web"),
            // A new container that has run may have changed its data.
            ("vpn:data web", 1, "web"),
            ("vpn api:data web", 2, "web"),
            ("vpn:data web probe", 2, "probe"),
        ] {
            let steps: Vec<Step> = step_list.split(' ').map(|text| step(&project, text)).collect();
            // The step that has failed has also set its old container aside.
            let set_aside = steps
                .iter()
                .take(done_count + 1)
                .filter(|step| step.new_container().is_some())
                .filter_map(|step| Some(step.old.as_ref()?.id.clone()))
                .collect();
            let names: Vec<&str> = steps_to_undo(&steps, &Progress { done_count, set_aside })
                .into_iter()
                .map(|index| steps[index].service.name.as_str())
                .collect();
            assert_eq!(names.join(" "), expected, "{step_list} after {done_count} steps");
        }
    }
}
