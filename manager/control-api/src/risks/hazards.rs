//! The risks that a service has in one state, whatever has led to that state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use scheduler::Unfit;
use types::Service;
use types::constraint::Constraint;
use types::container_spec::{ContainerSpec, Mount, MountKind};
use types::risk::Risk;
use types::risk::RiskKind::{SecondWriter, SplitVolume, UnkeptData};
use types::schedule::Overlap;
use types::stack::STACK_LABEL;
use types::stack::volumes::Derived;
use types::update::UpdateOrder::StartFirst;
use types::volume::{WRITERS_LABEL, can_name};
use volumes::runs_on_one_node;

use super::survey::{
    Survey, admits, describe, has_one_writer, holds_data, is_tmpfs_volume, is_written_bind,
    mount_above, mounts, per_task_mount, source_in, target_of,
};
use super::{abbreviated, risk, task_count};

pub(super) struct Hazard {
    pub(super) cause: Cause,
    pub(super) risk: Risk,
    /// Whether it is also a finding. It is none if a correct setup could never get rid of it.
    pub(super) lasts: bool,
}

/// With the subject of its risk, this identifies a hazard of a service in different states.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    StartFirst,
    /// The runs of a job overlap, or the tasks on a bind mount.
    Overlap,
    Replicas,
    OtherService,
    LocalContainer,
    Unkept,
    /// Nothing keeps a task on the node of its bind mount.
    Untied,
}

pub(super) fn of(survey: &Survey<'_>, service: &Service) -> Vec<Hazard> {
    let paths = survey.unkept_paths(service);
    let mut found: Vec<_> = paths.iter().map(|path| unkept_volume(service, path)).collect();
    let stray = survey.stray_settings(service);
    found.extend(stray.iter().map(|(name, path)| stray_setting(service, name, path)));
    for mount in mounts(service) {
        found.extend(other_options(survey, service, mount));
        if is_written_bind(mount) {
            found.extend(untied_bind_mount(survey, service, mount));
            if task_count(service) > 1 && service.spec.task.placement.max_replicas != 1 {
                found.extend(replicas_on_one_node(service, mount));
            }
            if task_count(service) > 0 {
                found.extend(other_service(survey, service, mount));
            }
            found.extend(overlap(service, mount));
        } else if survey.is_local_volume(service, mount) {
            found.extend(replicas(survey, service, mount));
            if has_one_writer(mount) && task_count(service) > 0 {
                found.extend(overlap(service, mount));
                found.extend(other_service(survey, service, mount));
                found.extend(local_container(survey, service, mount));
            }
        } else if has_one_writer(mount)
            && task_count(service) > 0
            && survey.has_database(service, mount)
        {
            // Shared storage is meant for several writers, but the files of PostgreSQL are not.
            found.extend(overlap(service, mount));
            if task_count(service) > 1 {
                found.extend(replicas_on_one_node(service, mount));
            }
        }
    }
    found
}

/// The risks of more replicas during an unfinished update. If it pauses or is rolled back, they get
/// the working spec, which can have other volumes.
pub(super) fn of_working_spec(after: &Survey<'_>, old: &Service, new: &Service) -> Vec<Risk> {
    let is_scaled_up = task_count(new) > task_count(old) && !old.spec.needs_other_tasks(&new.spec);
    let Some(spec) = new.fallback().filter(|_| is_scaled_up) else { return vec![] };
    let mut working = new.clone();
    working.spec.task = spec.task.clone();
    let local = mounts(&working).iter().filter(|mount| after.is_local_volume(&working, mount));
    local.filter_map(|mount| replicas(after, &working, mount)).map(|hazard| hazard.risk).collect()
}

/// The services of a stack may share a volume. But one that joins an earlier writer, with the same
/// program on the same mount, is probably a copied block of a Compose file.
pub(super) fn of_twin<'s>(
    before: &Survey<'s>,
    after: &Survey<'s>,
    new: &'s Service,
    mount: &Mount,
) -> Option<Risk> {
    if !has_one_writer(mount) || !(is_written_bind(mount) || after.is_local_volume(new, mount)) {
        return None;
    }
    let reports = after.reports_of(new, mount);
    let slots = reports.iter().flat_map(|(_, volume)| &volume.slots);
    let last_users: BTreeSet<_> = slots.map(|slot| &slot.service).collect();
    let was_first = |other: &Service, used: &Mount| match before.service(other.id) {
        Some(old) => mounts(old).iter().any(|earlier| earlier.source == used.source),
        // Nothing shows which services of a removed stack have written to its path.
        None if is_written_bind(mount) => {
            before.recorded_node(new, &mount.source).is_some() && other.spec.name < new.spec.name
        }
        // A removed stack returns, and the two services have not shared the volume in it.
        None => last_users.contains(&other.spec.name) && !last_users.contains(&new.spec.name),
    };
    let (twin, _) = after.siblings_on(new, mount).into_iter().find(|&(other, used)| {
        was_first(other, used)
            && has_one_writer(used)
            && use_same_directory(after, [(new, mount), (other, used)])
            && task_count(other) > 0
            && runs_same_program(new, other)
    })?;
    let writers =
        format!("services {} and {}, which run the same program,", new.spec.name, twin.spec.name);
    Some(second_writer(Cause::OtherService, new, mount, &writers, "give each its own volume").risk)
}

/// A service also becomes such a copy on a mount that it keeps: by another command, image or layout,
/// or when it is scaled up from 0.
pub(super) fn of_new_twins<'s>(
    before: &Survey<'s>,
    after: &Survey<'s>,
    old: &'s Service,
    new: &'s Service,
) -> Vec<Risk> {
    let was_twin = |mount: &Mount| {
        let mut same = mounts(old).iter().filter(|earlier| earlier.source == mount.source);
        task_count(old) > 0 && same.any(|earlier| of_twin(before, before, old, earlier).is_some())
    };
    let written = mounts(new).iter().filter(|mount| task_count(new) > 0 && holds_data(mount));
    written
        .filter_map(|mount| of_twin(before, after, new, mount).filter(|_| !was_twin(mount)))
        .collect()
}

/// Whether two mounts of one source are alike, or settings such as `PGDATA` lead to one directory in it.
fn use_same_directory(survey: &Survey<'_>, users: [(&Service, &Mount); 2]) -> bool {
    let layouts = users.map(|(service, mount)| {
        let spec = &service.spec;
        volumes::layout(&spec.name, &spec.task.container, mount, survey.image_of(service).as_ref())
    });
    let [ours, theirs] = layouts.each_ref().map(|layout| {
        let paths =
            layout.image.iter().chain([&layout.spec]).flat_map(|paths| paths.settings.values());
        let inner = paths.filter_map(|path| Path::new(path).strip_prefix(&layout.target).ok());
        BTreeSet::from_iter(inner.map(|path| Path::new(&layout.subpath).join(path)))
    });
    let [one, other] = &layouts;
    (one.target == other.target && one.subpath == other.subpath)
        || !ours.is_disjoint(&theirs)
        || ours.contains(Path::new(&other.subpath))
        || theirs.contains(Path::new(&one.subpath))
}

/// Whether two services seem to differ only in the tag of their image and the options of their program.
fn runs_same_program(left: &Service, right: &Service) -> bool {
    let both = [left, right].map(|service| &service.spec.task.container);
    let [one, other] = both;
    let repositories = both.map(|spec| spec.image.reference().map(|name| name.familiar_name()));
    let has_same_image = one.image == other.image
        || (repositories[0].is_some() && repositories[0] == repositories[1]);
    let [ours, theirs] = both.map(|spec| without_options(&spec.args));
    // The command of an image is unknown here. To add options to it, users repeat its one word.
    let adds_options = ours.len() + theirs.len() == 1 && one.args.len() + other.args.len() > 1;
    let is_alike = one.command == other.command && (ours == theirs || adds_options);
    has_same_image && (is_alike || both.into_iter().all(starts_server))
}

/// Whether a container runs the program of its image, or starts PostgreSQL, also from a script. In
/// `pg_dump -U postgres`, that word is no program.
fn starts_server(spec: &ContainerSpec) -> bool {
    if spec.command.is_empty() && without_options(&spec.args).is_empty() {
        return true;
    }
    let script = [spec.command.join(" "), spec.args.join(" ")].join(" ");
    let is_wrapper = |word: &str| {
        matches!(word, "sh" | "bash" | "exec")
            || word.starts_with('-')
            || word.contains("entrypoint")
    };
    script.split([';', '&', '\n']).any(|command| {
        let mut names = command.split_whitespace().filter_map(|word| word.rsplit('/').next());
        names.find(|name| !is_wrapper(name)) == Some("postgres")
    })
}

/// The words before the first option. A shell keeps all, because its option has the real command.
fn without_options(args: &[String]) -> &[String] {
    let program = args.first().and_then(|path| path.rsplit('/').next());
    if matches!(program, Some("sh" | "ash" | "bash" | "busybox")) {
        return args;
    }
    args.split(|word| word.starts_with('-')).next().unwrap_or(args)
}

fn second_writer(
    cause: Cause,
    service: &Service,
    mount: &Mount,
    writers: &str,
    remedy: &str,
) -> Hazard {
    let problem = format!("{writers} can write to {} at the same time", describe(mount));
    if mount.kind == MountKind::Bind {
        // A bind mount has no labels with which a user could accept the risk, so it is named once.
        let risk = risk(SecondWriter, service, &mount.source, problem, remedy);
        let once = if cause == Cause::StartFirst { Cause::Overlap } else { cause };
        return Hazard { cause: once, risk, lasts: false };
    }
    let place = if service.spec.task.is_project_path(mount) {
        "a named volume that replaces the path"
    } else {
        "the mount"
    };
    let remedy = format!(
        "{remedy}; if several writers are safe, add the volume label {WRITERS_LABEL}=many to {place}"
    );
    Hazard {
        cause,
        risk: risk(SecondWriter, service, &mount.source, problem, &remedy),
        lasts: true,
    }
}

/// A task starts while its predecessor runs.
fn overlap(service: &Service, mount: &Mount) -> Option<Hazard> {
    let spec = &service.spec;
    let name = &spec.name;
    if spec.mode.is_job() {
        let writers = format!("several runs of job {name}");
        let remedy = "set the overlap of its schedule to forbid";
        return (spec.schedule.as_ref()?.overlap == Overlap::Allow)
            .then(|| second_writer(Cause::Overlap, service, mount, &writers, remedy));
    }
    let orders = match (spec.update_config.order, spec.rollback_config.order) {
        (StartFirst, StartFirst) => "update and rollback order",
        (StartFirst, _) => "update order",
        (_, StartFirst) => "rollback order",
        _ => return None,
    };
    // Update steps on a volume are refused with stop-first.
    let steps = if spec.update_steps().is_empty() { "" } else { ", and remove the update steps" };
    let writers = format!("with start-first, an old and a new task of service {name}");
    let remedy = format!("set the {orders} to stop-first{steps}");
    Some(second_writer(Cause::StartFirst, service, mount, &writers, &remedy))
}

/// Several tasks mount one name. They share the files on one node, and not on different nodes.
fn replicas(survey: &Survey<'_>, service: &Service, mount: &Mount) -> Option<Hazard> {
    if task_count(service) < 2 {
        return None;
    }
    if let Some(hazard) = unnamed_per_replica(survey, service, mount) {
        return Some(hazard);
    }
    if runs_on_one_node(&service.spec) {
        return replicas_on_one_node(service, mount);
    }
    if volumes::has_slot_in_name(mount) {
        return shared_slot_volume(survey, service, mount);
    }
    let name = &service.spec.name;
    let volume = &mount.source;
    let tasks = survey.placed_tasks(service);
    let nodes: BTreeSet<_> = tasks.iter().map(|task| task.node_id).collect();
    let is_shared = survey.is_mounted_by_others(service, mount);
    let is_split = is_shared && nodes.len() > 1;
    if has_one_writer(mount) && service.spec.task.placement.max_replicas != 1 {
        let writers = format!("replicas of service {name} on one node");
        let remedy = "run one replica, or use a volume for each, with {{.Task.Slot}} in its name";
        let mut hazard = second_writer(Cause::Replicas, service, mount, &writers, remedy);
        if survey.can_spread(service) {
            hazard.risk.problem += ", and each other node starts with an empty volume of its own";
        }
        return Some(hazard);
    }
    if (mount.read_only && !is_shared) || !survey.can_spread(service) {
        return None;
    }
    let problem = format!(
        "replicas of service {name} on different nodes each have their own volume {volume}, which starts empty"
    );
    let remedy = "if they need the same files, add a constraint for one node, or use an NFS volume";
    let risk = risk(SplitVolume, service, volume, problem, remedy);
    Some(Hazard { cause: Cause::Replicas, risk, lasts: is_split })
}

/// Under Compose's rules, each replica gets its own copy of a volume without a name. That suits the
/// scratch files of workers, but gives the clients of a database different data.
fn unnamed_per_replica(survey: &Survey<'_>, service: &Service, mount: &Mount) -> Option<Hazard> {
    if mount.read_only || Derived::of(&mount.source)?.1 != Derived::Unnamed {
        return None;
    }
    let target = target_of(mount);
    let has_state = Path::new(&target).starts_with("/var/lib")
        || survey
            .data_directories(service)
            .values()
            .any(|data| mount_above(service, data) == Some(mount));
    has_state.then(|| Hazard {
        cause: Cause::Replicas,
        risk: empty_replicas(service, mount),
        lasts: false,
    })
}

/// A single database gets replicas with their own volumes. A service that has had several replicas
/// from its start is probably made for that.
pub(super) fn of_second_replica(after: &Survey<'_>, old: &Service, new: &Service) -> Vec<Risk> {
    if task_count(old) != 1 || task_count(new) < 2 {
        return vec![];
    }
    let per_slot = mounts(new)
        .iter()
        .filter(|mount| volumes::has_slot_in_name(mount) && after.has_database(new, mount));
    let unkept = after.unkept_paths(new).into_iter().map(|path| unkept_volume(new, &path).risk);
    per_slot.map(|mount| empty_replicas(new, mount)).chain(unkept).collect()
}

fn empty_replicas(service: &Service, mount: &Mount) -> Risk {
    let target = target_of(mount);
    let problem = format!(
        "each further replica of service {} has its own files at {target}, without the data of {}",
        service.spec.name,
        describe(&Mount { source: source_in(service, mount, 1), ..mount.clone() })
    );
    let remedy = "if all its clients need the same data, run one replica";
    risk(SplitVolume, service, &target, problem, remedy)
}

/// On a bind mount, and under Compose's rules, replicas share their files, which suits workers but no
/// database. A path has no labels with which a user could accept that, so it is only named when
/// replicas are added.
fn replicas_on_one_node(service: &Service, mount: &Mount) -> Option<Hazard> {
    (has_one_writer(mount) && !volumes::has_slot_in_name(mount)).then(|| {
        let problem = format!(
            "replicas of service {} can write to {} at the same time",
            service.spec.name,
            describe(mount)
        );
        let remedy = "unless its program is made for that, run one replica, or mount it read-only";
        let risk = risk(SecondWriter, service, &mount.source, problem, remedy);
        Hazard { cause: Cause::Replicas, risk, lasts: false }
    })
}

/// Replicas belong to no group, so nothing keeps one beside another service that mounts its volume.
fn shared_slot_volume(survey: &Survey<'_>, service: &Service, mount: &Mount) -> Option<Hazard> {
    let is_shared = survey.is_mounted_by_others(service, mount);
    (is_shared && survey.can_spread(service)).then(|| {
        let volume = &mount.source;
        let problem = format!(
            "a replica of service {} and another service can each create their own volume {volume} on different nodes",
            service.spec.name
        );
        let remedy = "create the volumes beforehand, or add a constraint for one node";
        let risk = risk(SplitVolume, service, volume, problem, remedy);
        Hazard { cause: Cause::Replicas, risk, lasts: false }
    })
}

fn other_service(survey: &Survey<'_>, service: &Service, mount: &Mount) -> Option<Hazard> {
    // Different applications often share a directory of their machine on purpose, as for media.
    let counts = |other: &Service, used: &Mount| {
        store::path_on_node(mount).is_none()
            || (mount.kind == MountKind::Volume && used.source == mount.source)
            || survey.is_leftover(other)
            || runs_same_program(service, other)
    };
    let other = survey.outside_writer(service, mount, counts)?;
    let name = &service.spec.name;
    let writers = if survey.may_name(other) {
        format!("services {name} and {}", other.spec.name)
    } else {
        format!("service {name} and a service outside of its stack")
    };
    let remedy = if survey.is_leftover(other) {
        "deploy with --prune, which removes the service that the files no longer have"
    } else {
        "remove one of them, or give it another volume or a read-only mount"
    };
    Some(second_writer(Cause::OtherService, service, mount, &writers, remedy))
}

fn local_container(survey: &Survey<'_>, service: &Service, mount: &Mount) -> Option<Hazard> {
    let mut reports = survey.reports_of(service, mount).into_iter();
    let (node, _) =
        reports.find(|(node, volume)| volume.has_local_writer && admits(service, node))?;
    let hostname = node.hostname();
    let writers = format!("service {} and a local container on node {hostname}", service.spec.name);
    let remedy = format!("remove the container, which `swarmctl ps --all --node {hostname}` lists");
    Some(second_writer(Cause::LocalContainer, service, mount, &writers, &remedy))
}

/// An existing volume keeps its driver options, whatever a mount declares.
fn other_options(survey: &Survey<'_>, service: &Service, mount: &Mount) -> Option<Hazard> {
    let is_plain = holds_data(mount)
        && mount.kind == MountKind::Volume
        && mount.volume.driver_config.is_directory();
    // An external volume lacks the label, and is meant to have options that its mount omits.
    let is_external = is_plain && !mount.volume.labels.contains_key(STACK_LABEL);
    let (declared, actual, remedy) = if is_external {
        (
            "lasting",
            "the options of a tmpfs",
            "a tmpfs loses its files with each task, so use a new volume name if you need them",
        )
    } else if is_plain {
        (
            "a plain directory",
            "the options of a tmpfs or of shared storage",
            "a tmpfs loses its files with each task, so save them and use a new volume name; \
             declare shared storage as external",
        )
    } else if is_tmpfs_volume(mount) {
        (
            "a tmpfs",
            "lasting data, which the next task may not have",
            "remove the driver options, or give the tmpfs another name",
        )
    } else {
        return None;
    };
    let (node, _) = survey.reports_of(service, mount).into_iter().find(|(node, volume)| {
        // A tmpfs also counts as shared.
        let differs = if is_external { volume.is_tmpfs } else { volume.is_shared == is_plain };
        differs && admits(service, node)
    })?;
    let problem = format!(
        "service {} declares {} as {declared}, but on node {} it has {actual}",
        service.spec.name,
        describe(mount),
        node.hostname()
    );
    let risk = risk(UnkeptData, service, &mount.source, problem, remedy);
    Some(Hazard { cause: Cause::Unkept, risk, lasts: !is_external })
}

/// A clause with the lasting mounts in which a user may expect the files at `path`, if there are any.
fn bypassed_mounts(service: &Service, path: &str) -> String {
    let names: Vec<_> = match mount_above(service, path) {
        Some(above) => vec![describe(above)],
        None => mounts(service).iter().filter(|mount| holds_data(mount)).map(describe).collect(),
    };
    if names.is_empty() {
        return String::new();
    }
    format!(", whose files are not in {}", abbreviated(&names))
}

fn stray_setting(service: &Service, name: &str, path: &str) -> Hazard {
    let problem = format!(
        "each new task of service {} starts without the earlier data, because {name} names {path}{}",
        service.spec.name,
        bypassed_mounts(service, path)
    );
    let remedy = format!(
        "set {name} to a path in a named volume, or mount a tmpfs there if its files may be lost"
    );
    let risk = risk(UnkeptData, service, path, problem, &remedy);
    Hazard { cause: Cause::Unkept, risk, lasts: true }
}

fn unkept_volume(service: &Service, path: &str) -> Hazard {
    let name = &service.spec.name;
    let problem = format!(
        "each new task of service {name} starts with an empty volume at {path}{}",
        bypassed_mounts(service, path)
    );
    let remedy = per_task_mount(service, path).map_or_else(
        || format!("mount a named volume at exactly {path}, or a tmpfs if its files may be lost"),
        |mount| format!("give {} a name without .Task.ID and .Task.Name", describe(mount)),
    );
    Hazard {
        cause: Cause::Unkept,
        risk: risk(UnkeptData, service, path, problem, &remedy),
        lasts: true,
    }
}

/// Unlike with a volume, the scheduler does not return a task to the node of its bind mount.
pub(super) fn untied_bind_mount(
    survey: &Survey<'_>,
    service: &Service,
    mount: &Mount,
) -> Option<Hazard> {
    let spec = &service.spec;
    let is_tied_by_volume =
        mounts(service).iter().any(|other| survey.is_local_volume(service, other));
    let is_tied_by_rules = spec.task.rules().keeps_sharers_together() && runs_on_one_node(spec);
    if spec.mode.replicas().is_none()
        || is_tied_by_rules
        || is_tied_by_volume
        || !survey.can_spread(service)
    {
        return None;
    }
    let problem = format!(
        "the next task of service {} can start on another node, without the data in {}",
        spec.name,
        describe(mount)
    );
    let tasks = survey.placed_tasks(service);
    let node = tasks.first().and_then(|task| survey.state.node(task.node_id?));
    let hostname = node.map_or_else(|| "NODE".to_owned(), |node| node.hostname());
    let remedy = format!("add the constraint node.hostname=={hostname}, or use a named volume");
    Some(Hazard {
        cause: Cause::Untied,
        risk: risk(UnkeptData, service, &mount.source, problem, &remedy),
        // With a label, users select the nodes that have a network file system at this path.
        lasts: !spec.task.placement.constraints.iter().any(Constraint::requires_label),
    })
}

/// The volumes that these services share with others that cannot run on the same node. The key has
/// the name of the volume, and those of its services.
pub(super) fn split_groups<'s>(
    survey: &Survey<'s>,
    services: impl Iterator<Item = &'s Service>,
) -> BTreeMap<(String, BTreeSet<String>), Risk> {
    let mut found = BTreeMap::new();
    for group in scheduler::unfit_groups(survey.state, services) {
        let (reason, remedy) = match group.cause {
            Unfit::Split => (
                "their data is on different nodes",
                "to share it, scale them to 0 and keep one copy, on one node (see `swarmctl volume \
                 ls --all-nodes`); otherwise, use different names",
            ),
            Unfit::Constraints => (
                "their constraints allow no common node for the data",
                "allow them a common node, or use an NFS volume or different names",
            ),
            Unfit::Resources => (
                "no node has room for all their reservations and host ports",
                "lower the reservations, or use an NFS volume or different names",
            ),
        };
        for volume in &group.volumes {
            let members =
                group.services.iter().filter_map(|name| survey.state.service_by_name(name));
            let users: BTreeMap<_, _> = members
                .filter(|member| survey.may_name(member))
                .filter(|member| mounts(member).iter().any(|mount| can_name(&mount.source, volume)))
                .map(|member| (member.spec.name.clone(), member))
                .collect();
            let Some(first) = users.values().next() else { continue };
            let names = Vec::from_iter(users.keys().cloned());
            let problem = format!(
                "the services of volume {volume} ({}) cannot all see the same files, because {reason}",
                abbreviated(&names)
            );
            let key = (volume.clone(), BTreeSet::from_iter(names));
            found.insert(key, risk(SplitVolume, first, volume, problem, remedy));
        }
    }
    found
}
