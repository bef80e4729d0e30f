//! Under Compose's rules, volumes without a name get one, so that their data outlasts a task. This
//! includes the paths that an image declares with `VOLUME`.

use std::collections::BTreeSet;
use std::sync::Arc;

use types::ServiceSpec;
use types::container_spec::{Mount, MountKind, clean_path};
use types::deployer::CONFINED_LABEL;
use types::service::labels::{BACKUP, BACKUP_IF_UNNAMED};
use types::stack::STACK_LABEL;
use types::stack::volumes::{Derived, FROM_IMAGE_LABEL, unnamed_volume};

use crate::ControlApi;

impl ControlApi {
    /// Names the volumes of a spec whose image is resolved. `stored` is the spec that it replaces.
    /// Returns a warning if the volumes of the image are unknown.
    pub(crate) fn name_volumes(
        &self,
        spec: &mut ServiceSpec,
        stored: Option<&ServiceSpec>,
    ) -> Option<String> {
        // Each completion of a job has its own slot, and would leave a volume behind.
        let has_many_runs = spec.mode.is_job() && !volumes::is_single(spec);
        if !spec.task.rules().names_unnamed_volumes() || has_many_runs {
            return None;
        }
        let stack = spec.labels.get(STACK_LABEL)?.clone();
        let image = spec.task.container.image.clone();
        // These settings declare that the tasks have no data, and a named volume would forbid them.
        let settings = spec.settings();
        let is_stateless = settings.autoscale.is_some()
            || settings.rebalances
            || !settings.update_steps.is_empty();
        let declared = if is_stateless { Some(vec![]) } else { self.volumes_of_image(spec) };
        let mut paths: BTreeSet<_> =
            declared.iter().flatten().map(|path| clean_path(path)).collect();
        // What this manager knows about an image can be less than what an earlier one knew.
        let has_same_image = stored.is_some_and(|old| old.task.container.image == image);
        if !is_stateless && (has_same_image || declared.is_none()) {
            let earlier = stored.into_iter().flat_map(|old| &old.task.container.mounts);
            paths.extend(earlier.filter(|mount| is_from_image(mount)).map(target_of));
        }
        let mounts = &mut Arc::make_mut(&mut spec.task).container.mounts;
        mounts.retain(|mount| !is_from_image(mount) || paths.contains(&target_of(mount)));
        let taken: BTreeSet<_> = mounts.iter().map(target_of).collect();
        let added = paths.difference(&taken).map(|path| from_image(path));
        mounts.extend(added.filter(|mount| mount.target.value().is_ok()));
        for mount in mounts.iter_mut().filter(|mount| !is_stateless && is_unnamed(mount)) {
            mount.source = unnamed_volume(&stack, &spec.name, &mount.target);
            mount.volume.labels.insert(STACK_LABEL.to_owned(), stack.clone());
            let old = stored.and_then(|old| old.task.container.mount_at(&mount.target));
            if self.deployer.is_some()
                || old.is_some_and(|old| old.volume.labels.contains_key(CONFINED_LABEL))
            {
                mount.volume.labels.insert(CONFINED_LABEL.to_owned(), "true".to_owned());
            }
        }
        (declared.is_none() && !has_same_image).then(|| {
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
