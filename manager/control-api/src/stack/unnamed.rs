//! Volumes without a name get one, so that their data outlasts a task. This includes the paths that
//! an image declares with `VOLUME`, except for `/tmp` and the disposable ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use types::ServiceSpec;
use types::container_spec::DISPOSABLE_PATHS;
use types::container_spec::{Mount, MountKind, clean_path};
use types::deployer::CONFINED_LABEL;
use types::service::labels::{BACKUP, BACKUP_IF_UNNAMED, DISPOSABLE, UNSAVED};
use types::stack::STACK_LABEL;
use types::stack::volumes::{Derived, FROM_IMAGE_LABEL, unnamed_volume};
use types::update::UpdateOrder;
use types::volume_layout::TMP;

use crate::ControlApi;

impl ControlApi {
    /// Prepares the mounts of a spec whose image is resolved. `replaces_tasks` tells whether such a
    /// spec does that. A task that has run without the names keeps running until another change.
    pub(crate) fn keep_volumes(
        &self,
        spec: &mut ServiceSpec,
        stored: Option<&ServiceSpec>,
        replaces_tasks: impl FnOnce(&ServiceSpec) -> bool,
    ) -> Option<String> {
        let paths = spec.labels.get(DISPOSABLE).filter(|paths| !paths.trim().is_empty()).cloned();
        if spec.task.container.labels.get(DISPOSABLE_PATHS) != paths.as_ref() {
            let labels = &mut Arc::make_mut(&mut spec.task).container.labels;
            labels.remove(DISPOSABLE_PATHS);
            labels.extend(paths.map(|paths| (DISPOSABLE_PATHS.to_owned(), paths)));
        }
        let mut named = spec.clone();
        let warning = self.name_volumes(&mut named, stored);
        if named.task != spec.task && !replaces_tasks(spec) {
            return None;
        }
        *spec = named;
        warning.or_else(|| unmatched_unsaved(spec))
    }

    /// Names the volumes of a spec whose image is resolved. `stored` is the spec that it replaces.
    /// Returns a warning if the volumes of the image are unknown.
    fn name_volumes(&self, spec: &mut ServiceSpec, stored: Option<&ServiceSpec>) -> Option<String> {
        // Each completion of a job has its own slot, and would leave a volume behind.
        let has_many_runs = spec.mode.is_job() && !volumes::is_single(spec);
        let is_of_compose = spec.task.rules().sends_paths();
        // Under Docker's rules, each run of a job begins without files.
        if has_many_runs || (spec.mode.is_job() && !is_of_compose) {
            return None;
        }
        let stack = spec.labels.get(STACK_LABEL).cloned();
        let container = spec.task.container.clone();
        let image = &container.image;
        // These settings declare that the tasks have no data, and a named volume would forbid them.
        let settings = spec.settings();
        let is_stateless = settings.autoscale.is_some()
            || settings.rebalances
            || !settings.update_steps.is_empty()
            || (!is_of_compose && spec.update_config.order == UpdateOrder::StartFirst);
        let declared = if is_stateless { Some(vec![]) } else { self.volumes_of_image(spec) };
        let mut paths: BTreeSet<_> = declared
            .iter()
            .flatten()
            .map(|path| clean_path(path))
            .filter(|path| path != TMP)
            .collect();
        // What this manager knows about an image can be less than what an earlier one knew.
        let has_same_image = stored.is_some_and(|old| old.task.container.image == *image);
        if !is_stateless && (has_same_image || declared.is_none()) {
            let earlier = stored.into_iter().flat_map(|old| &old.task.container.mounts);
            paths.extend(earlier.filter(|mount| is_from_image(mount)).map(target_of));
        }
        paths.retain(|path| !container.is_disposable(path));
        let mounts = &mut Arc::make_mut(&mut spec.task).container.mounts;
        mounts.retain(|mount| !is_from_image(mount) || paths.contains(&target_of(mount)));
        let taken: BTreeSet<_> = mounts.iter().map(target_of).collect();
        let added = paths.difference(&taken).map(|path| from_image(path));
        mounts.extend(added.filter(|mount| mount.target.value().is_ok()));
        for mount in mounts.iter_mut().filter(|mount| !is_stateless && is_unnamed(mount)) {
            let old = stored.and_then(|old| old.task.container.mount_at(&mount.target));
            // A stack of the previous release keeps the name of its volume at `/tmp`.
            let is_new_tmp = target_of(mount) == TMP && old.is_none_or(is_unnamed);
            if is_new_tmp || container.is_disposable(&mount.target) {
                continue;
            }
            let owner = stack.as_ref().unwrap_or(&spec.name);
            mount.source = unnamed_volume(owner, &spec.name, &mount.target);
            mount.volume.labels.extend(stack.clone().map(|stack| (STACK_LABEL.to_owned(), stack)));
            if self.deployer.is_some()
                || old.is_some_and(|old| old.volume.labels.contains_key(CONFINED_LABEL))
            {
                mount.volume.labels.insert(CONFINED_LABEL.to_owned(), "true".to_owned());
            }
        }
        (declared.is_none() && !has_same_image && is_of_compose).then(|| {
            format!(
                "the volumes that image {image} declares are unknown: deploy again when a node has \
                 it, before service {} stores data there",
                spec.name
            )
        })
    }
}

/// Gives a spec whose volumes have their names the schedule that its stack has for unnamed volumes.
pub(super) fn schedule_backups(spec: &mut ServiceSpec) {
    let Some(schedule) = spec.labels.remove(BACKUP_IF_UNNAMED) else { return };
    let had_no_name = |mount: &Mount| {
        Derived::of(&mount.source).is_some_and(|(_, kind)| kind == Derived::Unnamed)
    };
    if spec.task.container.mounts.iter().any(had_no_name) {
        spec.labels.entry(BACKUP.to_owned()).or_insert(schedule);
    }
}

fn from_image(path: &str) -> Mount {
    let mut mount = Mount { kind: MountKind::Volume, target: path.into(), ..Mount::default() };
    mount.volume.labels.insert(FROM_IMAGE_LABEL.to_owned(), "true".to_owned());
    mount
}

pub(super) fn is_from_image(mount: &Mount) -> bool {
    mount.volume.labels.contains_key(FROM_IMAGE_LABEL)
}

fn is_unnamed(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume
        && mount.source.is_empty()
        && mount.volume.driver_config.is_directory()
}

fn target_of(mount: &Mount) -> String {
    clean_path(&mount.target)
}

/// The warning for an entry of the label [`UNSAVED`] that is no mount, so that it leaves nothing out.
fn unmatched_unsaved(spec: &ServiceSpec) -> Option<String> {
    let mut targets = spec.labels.get(UNSAVED)?.split(',').map(str::trim);
    let is_unmatched =
        |path: &&str| !path.is_empty() && spec.task.container.mount_at(path).is_none();
    let path = targets.find(is_unmatched)?;
    Some(format!(
        "service {} has no mount at {path:.70?}: the label {UNSAVED} takes paths in the container, \
         with commas between them",
        spec.name
    ))
}
