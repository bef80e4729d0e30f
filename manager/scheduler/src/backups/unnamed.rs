//! The data that is saved although no label names it.

use std::collections::BTreeSet;

use store::State;
use types::backup::BackupRecord;
use types::risk::{Risk, RiskKind};
use types::service::labels::{BACKUP, UNSAVED};
use types::stack::STACK_LABEL;
use types::stack::saving::{Storage, WrittenData};
use types::{NodeId, Service, ServiceId, ServiceSpec};
use volumes::{Volumes, fixed_name, hostname, saved_mounts};

/// The maximum number of slots with the default schedule, and of those with a label. Their records
/// are part of the cluster object.
pub const SLOTS_MAX: u64 = 500;

/// The volumes and paths that the slots of a service write, with their nodes.
fn written(state: &State, service: &Service) -> BTreeSet<(String, NodeId)> {
    let spec = &service.spec;
    let mounts = || saved_mounts(&spec.task).filter(|mount| !mount.read_only);
    let paths = spec.saved_paths();
    let mut data = BTreeSet::new();
    for task in state.tasks_of_service(service.id).filter(|task| task.is_runnable()) {
        let names = mounts().filter_map(|mount| fixed_name(mount, task)).chain(paths.clone());
        data.extend(names.filter_map(|name| Some((name, task.node_id?))));
    }
    if service.is_meant_to_rest() {
        let stored = Volumes::new(state).data_of(service).into_iter();
        data.extend(stored.filter(|(name, _)| mounts().any(|mount| mount.source == *name)));
    }
    data.retain(|(name, _)| !spec.leaves_unsaved(name));
    data
}

/// A repository has the name of its service, and a deployer's `shop_x_db` could take over that of
/// the stack `shop_x`.
fn has_own_repository(state: &State, service: &Service) -> bool {
    let stack = service.spec.labels.get(STACK_LABEL).map_or("", String::as_str);
    service.spec.name.strip_prefix(stack).is_some_and(|rest| rest.matches('_').count() == 1)
        || state.deployers_of(service).next().is_none()
}

/// The replicas of a service that leaves its schedule to the default.
fn unlabeled_replicas(service: &Service) -> Option<u64> {
    let is_unlabeled = !service.spec.labels.contains_key(BACKUP) && !service.is_migration();
    service.spec.mode.replicas().filter(|_| is_unlabeled)
}

/// The risk of a write that adds replicas with data, if the default schedule would omit some.
#[must_use]
pub fn omission(after: &State, old: Option<&Service>, new: &Service) -> Option<Risk> {
    let slots = |service: &Service| {
        let spec = &service.spec;
        let has_volume = saved_mounts(&spec.task)
            .any(|mount| !mount.read_only && !spec.leaves_unsaved(&mount.source));
        unlabeled_replicas(service).filter(|_| has_volume || !spec.saved_paths().is_empty())
    };
    let known = old.and_then(slots);
    let all = after.services().filter_map(|service| slots(service));
    let remedy = if slots(new) <= known {
        return None;
    } else if known.is_none() && !has_own_repository(after, new) {
        format!("with a deployer, write - instead of _ in its name, or use the label {UNSAVED}")
    } else if all.fold(0, u64::saturating_add) > SLOTS_MAX {
        format!("the default covers {SLOTS_MAX} replicas, so name mounts in the label {UNSAVED}")
    } else {
        return None;
    };
    let problem = format!("backups could omit the data of service {}", new.spec.name);
    Some(Risk::new(RiskKind::Unsaved, &new.spec.name, "backup", problem, &remedy))
}

/// The services without a label that get the default schedule. Of those that write the same data,
/// that is the one with the most. A service keeps the schedule once it has a record.
pub(crate) fn services_with_default(state: &State) -> BTreeSet<ServiceId> {
    let with_data = || state.services().filter(|service| service.spec.has_data_to_save());
    let with_record: BTreeSet<ServiceId> =
        state.present_backup_records().filter_map(|record| record.subject.service).collect();
    let candidates = with_data().filter(|service| {
        unlabeled_replicas(service).is_some()
            && (with_record.contains(&service.id) || has_own_repository(state, service))
    });
    let mut candidates = Vec::from_iter(candidates.map(|own| (own, written(state, own))));
    candidates.sort_by_key(|(service, data)| {
        (!with_record.contains(&service.id), std::cmp::Reverse(data.len()), &service.spec.name)
    });
    let labeled = with_data().filter(|service| service.spec.backup().is_some());
    let mut saved: BTreeSet<_> = labeled.flat_map(|service| written(state, service)).collect();
    let mut selected = BTreeSet::new();
    let mut free_slots = SLOTS_MAX;
    for (service, data) in candidates {
        let rest = free_slots.checked_sub(service.spec.mode.replicas().unwrap_or(1));
        let is_needed = with_record.contains(&service.id) || !data.is_subset(&saved);
        if let Some(rest) = rest.filter(|_| is_needed) {
            free_slots = rest;
            saved.extend(data);
            selected.insert(service.id);
        }
    }
    selected
}

/// The data that only the default saves, whether the swarm has that default or not.
#[must_use]
pub fn unnamed_data(state: &State) -> Vec<WrittenData> {
    let with_default = services_with_default(state);
    let mut found = BTreeSet::new();
    for service in state.services() {
        let spec = &service.spec;
        let is_unnamed = |name: &String| {
            with_default.contains(&service.id)
                || (spec.backup().is_some() && name.starts_with('/') && !spec.accounts_for(name))
        };
        found.extend(written(state, service).into_iter().filter(|(name, _)| is_unnamed(name)));
    }
    let on_node = |(name, id)| WrittenData {
        name,
        storage: Storage::Node { id, hostname: hostname(state, id) },
    };
    found.into_iter().map(on_node).collect()
}

/// The value for [`types::backup::BackupOrder::unnamed`]. Data that has grown since its first backup
/// stays in the backups.
pub(super) fn never_saved(
    spec: &ServiceSpec,
    record: &BackupRecord,
    volumes: &BTreeSet<String>,
    paths: &BTreeSet<String>,
) -> BTreeSet<String> {
    let mut names = paths - &spec.named_paths();
    if spec.backup().is_none() {
        names.extend(volumes - &record.result.volumes);
    }
    for accepted in record.result.paths.iter().filter(|found| found.refusal.is_none()) {
        names.remove(&accepted.path);
    }
    names
}
