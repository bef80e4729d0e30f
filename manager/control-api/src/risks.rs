//! The risks of writes: valid changes that can cost a user data or settings.
//!
//! [`introduced`] compares the state before a write with the state after it. So it does not matter
//! which request has caused the write, and a plan has the same risks as its command. Risks for data
//! have two sources:
//!
//! - A *hazard* is a property of one state, such as the order start-first on a local volume
//!   ([`hazards`]). A write reports the hazards that it adds, and those that it sets off.
//! - A *loss* only shows in the difference, such as a volume that is no longer mounted ([`losses`]),
//!   or a program that looks for its files at another path ([`shifts`]).
//!
//! For example, setting start-first on a database is a risk. Adding a label afterward is none. A new
//! image is one again, because it replaces the task. Meanwhile, [`lasting`] shows the hazard to
//! `swarmctl doctor`. [`settings`], [`routes`] and [`by_hand`] have the other risks.
//! [`endings`] applies the same rules to the writes that end tasks without a new spec, as a drain does.

mod by_hand;
mod endings;
mod hazards;
mod losses;
mod paths;
mod routes;
mod settings;
mod shifts;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use store::{Action, ProposeError, State, Transaction};
use types::deployer::Confinement;
use types::risk::{Risk, RiskKind};
use types::service::ServiceMode::{Global, GlobalJob, Replicated, ReplicatedJob};
use types::volume_view::SwarmVolumes;
use types::{Service, ServiceId, Version};

pub(crate) use self::endings::Ending;
use self::hazards::{Cause, Hazard};
use self::survey::{Survey, is_written_bind, mounts};
use crate::image::DeclaredVolumes;
use crate::{ControlApi, Error};

/// A change of the state.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub(crate) before: &'a State,
    pub(crate) after: &'a State,
    /// The services that it creates, updates or removes.
    pub(crate) services: &'a BTreeSet<ServiceId>,
    /// The services that stay in a deployed stack, although its files no longer have them.
    pub(crate) leftovers: &'a BTreeSet<ServiceId>,
    /// Whether it deploys the files of a stack.
    pub(crate) is_from_files: bool,
}

impl ControlApi {
    /// All volumes of the swarm, and the risks that last.
    #[must_use]
    pub fn list_volumes(&self) -> SwarmVolumes {
        let state = self.state();
        let declared = self.declared_volumes.lock().clone();
        let survey = Survey::new(&state, &declared, self.deployer.as_deref());
        SwarmVolumes { volumes: survey.volumes.views(), risks: lasting(&survey) }
    }

    /// The local volumes that a prune can remove once this service is removed, and its written paths.
    pub fn volumes_released_by_service(&self, key: &str) -> Result<Vec<String>, Error> {
        let id = crate::key::service(&self.state(), key)?.id;
        Ok(self.volumes_released_by(&[id].into()))
    }

    /// The local volumes that a prune can remove once this stack is removed, and its written paths.
    #[must_use]
    pub fn volumes_released_by_stack(&self, name: &str) -> Vec<String> {
        let ids = self.state().services_of_stack(name).map(|service| service.id).collect();
        self.volumes_released_by(&ids)
    }

    fn volumes_released_by(&self, services: &BTreeSet<ServiceId>) -> Vec<String> {
        // Services that a deployer cannot see also keep a volume.
        let state = self.store.state();
        let mut sources = volumes::Volumes::new(&state).owned_only_by(services);
        let all =
            services.iter().filter_map(|id| state.service(*id)).flat_map(|service| mounts(service));
        let paths = all.filter(|mount| is_written_bind(mount) && mount.source.starts_with('/'));
        sources.extend(paths.map(|mount| mount.source.clone()));
        Vec::from_iter(sources)
    }

    pub(crate) fn risks_of_write(&self, write: Write<'_>) -> Vec<Risk> {
        let declared = self.declared_volumes.lock().clone();
        introduced(write, &declared, self.deployer.as_deref())
    }

    /// The risks of a transaction that is not written yet. Fails if the store would refuse it.
    pub(crate) fn risks_of_actions(&self, actions: &[Action]) -> Result<Vec<Risk>, Error> {
        self.risks_for(&self.store.state(), &crate::plan::changed_services(actions), actions)
    }

    fn risks_for(
        &self,
        before: &State,
        services: &BTreeSet<ServiceId>,
        actions: &[Action],
    ) -> Result<Vec<Risk>, Error> {
        // The copy shares all objects and indexes, so only the changed ones cost time.
        let mut after = before.clone();
        let transaction = Transaction { now: self.system.now(), actions: actions.to_vec() };
        after
            .apply(Version { index: before.version().index + 1 }, &transaction)
            .map_err(|refusal| Error::from_propose(ProposeError::Refused(refusal)))?;
        Ok(self.risks_of_write(Write {
            before,
            after: &after,
            services,
            leftovers: &BTreeSet::new(),
            is_from_files: false,
        }))
    }
}

/// The risks that a write introduces, sorted by service. They name no service that the deployer,
/// if there is one, may not see.
fn introduced(
    write: Write<'_>,
    declared: &DeclaredVolumes,
    deployer: Option<&Confinement>,
) -> Vec<Risk> {
    let before = Survey::new(write.before, declared, deployer).with_leftovers(write.leftovers);
    let after = Survey::new(write.after, declared, deployer).with_leftovers(write.leftovers);
    let mut risks = losses::of_returning_stack(&before, &after, write.services);
    for id in write.services {
        risks.extend(routes::opened(write, *id));
        if let Some(new) = after.service(*id) {
            risks.extend(routes::bypassed(before.service(*id), new));
        }
        match (before.service(*id), after.service(*id)) {
            (None, Some(new)) => {
                risks.extend(settings::ineffective_labels(None, new));
                risks.extend(losses::of_creation(&after, new));
                risks.extend(paths::of_creation(&after, new));
                risks.extend(of_added_mounts(&before, &after, new));
                risks.extend(hazards::of(&after, new).into_iter().map(|hazard| hazard.risk));
            }
            (Some(old), Some(new)) => {
                risks.extend(hazards_of_update(&before, &after, old, new));
                risks.extend(hazards::of_working_spec(&after, old, new));
                risks.extend(hazards::of_second_replica(&after, old, new));
                risks.extend(hazards::of_new_twins(&before, &after, old, new));
                risks.extend(losses::of_selection(&after, old, new));
                let losses = losses::of_update(&before, old, new);
                // If constraints exclude the node of a volume, the loss already explains the wait.
                if losses.iter().all(|loss| loss.kind != RiskKind::LeftData) {
                    risks.extend(settings::without_node(write.after, old, new));
                }
                risks.extend(losses);
                risks.extend(of_added_mounts(&before, &after, new));
                risks.extend(settings::ended(write.after, old));
                risks.extend(settings::ineffective_labels(Some(old), new));
                if write.is_from_files {
                    risks.extend(by_hand::undone(write.before, old, new));
                }
            }
            (Some(old), None) => {
                risks.extend(losses::of_removal(&before, &after, old));
                risks.extend(settings::ended(write.after, old));
            }
            (None, None) => {}
        }
    }
    let [known, split] = [&before, &after].map(|survey| {
        hazards::split_groups(survey, write.services.iter().filter_map(|id| survey.service(*id)))
    });
    risks.extend(
        split.into_iter().filter(|(key, _)| !known.contains_key(key)).map(|(_, risk)| risk),
    );
    sorted(risks)
}

/// The risks of the volumes and paths to which a service could not write before.
fn of_added_mounts<'s>(before: &Survey<'s>, after: &Survey<'s>, new: &'s Service) -> Vec<Risk> {
    let earlier = before.service(new.id).map_or(&[][..], mounts);
    let mut risks = vec![];
    for mount in mounts(new) {
        if earlier.iter().all(|old| old.read_only || old.source != mount.source) {
            risks.extend(shifts::of_added_mount(before, after, new, mount));
            risks.extend(paths::of_added_bind(before, after, new, mount));
            risks.extend(hazards::of_twin(before, after, new, mount));
        }
    }
    risks
}

/// The hazards that an update adds or sets off.
fn hazards_of_update(
    before: &Survey<'_>,
    after: &Survey<'_>,
    old: &Service,
    new: &Service,
) -> Vec<Risk> {
    let key = |hazard: &Hazard| (hazard.cause, hazard.risk.subject.clone());
    let known: BTreeSet<_> = hazards::of(before, old).iter().map(key).collect();
    let is_set_off = |hazard: &Hazard| match hazard.cause {
        // The service may be older than the second node, so that no earlier write has warned.
        Cause::Untied => {
            hazard.lasts
                && task_count(new) > 0
                && (before.replaces_tasks(old, new) || task_count(old) == 0)
        }
        Cause::StartFirst => before.replaces_tasks(old, new) && task_count(new) > 0,
        Cause::Replicas => task_count(new) > task_count(old),
        Cause::Overlap | Cause::OtherService | Cause::LocalContainer | Cause::Unkept => false,
    };
    let hazards = hazards::of(after, new).into_iter();
    let reported = hazards.filter(|hazard| !known.contains(&key(hazard)) || is_set_off(hazard));
    reported.map(|hazard| hazard.risk).collect()
}

/// The hazards of all services that deserve a finding.
fn lasting(survey: &Survey<'_>) -> Vec<Risk> {
    let services = || {
        survey
            .state
            .services()
            .map(AsRef::<Service>::as_ref)
            .filter(|service| task_count(service) > 0 && !service.spec.task.is_one_off())
    };
    let hazards = services().flat_map(|service| hazards::of(survey, service));
    let risks = hazards.filter(|hazard| hazard.lasts).map(|hazard| hazard.risk);
    sorted(risks.chain(hazards::split_groups(survey, services()).into_values()).collect())
}

/// Sorts risks, and drops the repetitions that come from several mounts of one volume.
fn sorted(risks: Vec<Risk>) -> Vec<Risk> {
    let by_text =
        risks.into_iter().map(|risk| ((risk.service.clone(), risk.problem.clone()), risk));
    BTreeMap::from_iter(by_text).into_values().collect()
}

/// The number of tasks that can run at once; for a global service, on one node.
fn task_count(service: &Service) -> u64 {
    match service.spec.mode {
        Replicated { replicas } => replicas,
        ReplicatedJob { max_concurrent, total_completions } => {
            max_concurrent.min(total_completions)
        }
        Global {} | GlobalJob {} => 1,
    }
}

/// Joins the first few texts, and counts the others.
fn abbreviated(texts: &[String]) -> String {
    const SHOWN_MAX: usize = 5;
    match texts.split_at_checked(SHOWN_MAX) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        Some(_) | None => texts.join(", "),
    }
}

fn risk(kind: RiskKind, service: &Service, subject: &str, problem: String, remedy: &str) -> Risk {
    let service = service.spec.name.clone();
    Risk { kind, service, subject: subject.to_owned(), problem, remedy: remedy.to_owned() }
}

#[cfg(test)]
mod tests;
