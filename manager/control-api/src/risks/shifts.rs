//! The data that a service mounts, but may not find, because it was written with another layout.
//!
//! The earlier layout is that of the spec before the write, or else the one that the leader has
//! stored with the volume or the path. [`volumes::shift`] makes the same comparison for both.

use types::Service;
use types::container_spec::Mount;
use types::risk::{Risk, RiskKind};
use types::volume::can_name;
use types::volume_layout::Layout;
use volumes::Shift;

use super::losses::describe_data;
use super::survey::{
    Survey, admits, describe, has_one_writer, holds_data, is_written_bind, mounts, source_in,
    target_of,
};
use super::{paths, risk};

/// `new` continues the work of `old` on `mount`, and has the same data at `successor`.
pub(super) fn of_mount(
    before: &Survey<'_>,
    (old, mount): (&Service, &Mount),
    (new, successor): (&Service, &Mount),
) -> Option<Risk> {
    let image = before.image_of(old);
    let layout = volumes::layout(&old.spec.name, &old.spec.task.container, mount, image.as_ref());
    let shift = shift_of(before, &layout, new, successor)?;
    Some(shifted(new, &mount.source, &describe_data(before, old, mount)?, &shift))
}

/// The risks of a mount whose source the service has not had before the write.
pub(super) fn of_added_mount<'s>(
    before: &Survey<'s>,
    after: &Survey<'s>,
    new: &'s Service,
    mount: &Mount,
) -> Vec<Risk> {
    if !holds_data(mount) {
        return vec![];
    }
    let mut renamed = before.siblings_on(new, mount);
    renamed.retain(|(old, used)| {
        after.service(old.id).is_none() && holds_data(used) && target_of(used) == target_of(mount)
    });
    if let Some(old) = renamed.first() {
        return Vec::from_iter(of_mount(before, *old, (new, mount)));
    }
    if is_written_bind(mount) {
        let source = source_in(new, mount, 1);
        let uses = paths::last_uses(after, new, mount).into_iter();
        return Vec::from_iter(uses.filter(|(node, _)| admits(new, node)).find_map(
            |(node, layouts)| {
                let shift = shift_since_last_use(before, after, (new, mount), &source, &layouts)?;
                let data = format!("{} on node {}", describe(mount), node.hostname());
                Some(shifted(new, &mount.source, &data, &shift))
            },
        ));
    }
    let risks = after.reports_of(new, mount).into_iter().filter_map(|(node, volume)| {
        let shift =
            shift_since_last_use(before, after, (new, mount), &volume.name, &volume.layouts)?;
        let data = format!("volume {} on node {}", volume.name, node.hostname());
        Some(shifted(new, &volume.name, &data, &shift))
    });
    risks.collect()
}

/// A service must repeat the layouts of its own name. Without any, it may be a removed service under
/// a new name, unless another service continues the work of that one.
fn shift_since_last_use(
    before: &Survey<'_>,
    after: &Survey<'_>,
    (new, mount): (&Service, &Mount),
    source: &str,
    layouts: &[Layout],
) -> Option<Shift> {
    let continues = |service: &Service, layout: &Layout| {
        let mut same = mounts(service).iter().filter(|other| {
            can_name(&other.source, source) || source_in(service, other, 1) == source
        });
        same.any(|other| shift_of(after, layout, service, other).is_none())
    };
    let (own, others): (Vec<_>, Vec<_>) =
        layouts.iter().partition(|layout| layout.service == new.spec.name);
    let is_successor = own.is_empty()
        && has_one_writer(mount)
        && !new.spec.mode.is_job()
        && !others.iter().any(|layout| continues(new, layout));
    let left = if is_successor {
        let users = after.volumes.possible_owners(source);
        others.into_iter().find(|layout| {
            let exists =
                |survey: &Survey<'_>| survey.state.service_by_name(&layout.service).is_some();
            !exists(before) && !exists(after) && !users.iter().any(|user| continues(user, layout))
        })
    } else {
        own.into_iter().find(|layout| !continues(new, layout))
    }?;
    // If the service has several mounts of the volume, the one at the earlier target explains most.
    let mut same = mounts(new).iter().filter(|other| other.source == mount.source);
    shift_of(after, left, new, same.find(|other| target_of(other) == left.target).unwrap_or(mount))
}

fn shift_of(survey: &Survey<'_>, old: &Layout, new: &Service, mount: &Mount) -> Option<Shift> {
    volumes::shift(old, &new.spec.task.container, mount, survey.image_of(new).as_ref())
}

fn shifted(new: &Service, subject: &str, data: &str, shift: &Shift) -> Risk {
    let problem =
        format!("service {} may no longer find the data of {data}, because {shift}", new.spec.name);
    let remedy = "if it needs these files, undo the change, or first move them to the new place";
    risk(RiskKind::LeftData, new, subject, problem, remedy)
}
