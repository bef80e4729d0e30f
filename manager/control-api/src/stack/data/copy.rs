//! `stack copy`: a return of data whose copies belong to another stack, the *source*. The target
//! keeps its specs, and stays [closed](store::masking) until its job has masked the data.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use oci::Digest;
use scheduler::moves_of_return;
use store::State;
use store::masking::has_ports_of_node;
use types::ChangePlan;
use types::deployment::ReturnedVolume;
use types::deployment::data::{DataProgress, DataRollback};
use types::risk::{Risk, RiskKind};
use types::stack::Rules;
use types::stack::saving::{SavePlan, WrittenData};
use types::stack::volumes::Derived;
use types::volume_trash::SavedCopy;
use volumes::Volumes;

use super::history::present_deployment;
use super::{ReturnData, begun, check_request, data_of, moves, stop_with_earlier_specs, under_way};
use crate::risks::consent;
use crate::service::stack_services;
use crate::stack::draft::Draft;
use crate::stack::{saving, sequence};
use crate::{ControlApi, Error};

/// The data of the source, by the name of the volume or path of the target that it replaces.
type Originals = BTreeMap<String, Vec<WrittenData>>;

impl ControlApi {
    pub(super) async fn copy_data(
        &self,
        source: &str,
        request: &ReturnData,
    ) -> Result<DataRollback, Error> {
        let name = &request.stack;
        // A key that only reads the source must not get its data.
        self.check_own_stack(source)?;
        let mut preview = Draft::new(self, name);
        let state = preview.before.clone();
        if moves_of_return(&state, request.attempt).next().is_some()
            && let Some(progress) = begun(&state, request)?
        {
            return Ok(progress);
        }
        check_request(request)?;
        self.check_open_stack(&state, name)?;
        check_stacks(&state, source, name)?;
        let originals = originals(&state, source, name)?;
        let mut order = self.order(request, present_deployment(&state, name).number);
        order.copies = renamed(&request.volumes, &originals)?;
        stop_with_earlier_specs(&mut preview, &order)?;
        moves::plan(&preview, &order)?;
        let mut plan = question(&preview, source, &originals);
        self.accepted.accept(&mut plan.risks);
        if !request.dry_run {
            consent::check(&plan.risks)?;
            self.store_moves(&order).await?;
        }
        let model = Volumes::new(&state);
        Ok(DataRollback {
            plan,
            progress: if request.dry_run { DataProgress::Planned } else { DataProgress::Copying },
            attempt: request.attempt,
            present: order.present,
            data: data_of(&order),
            volumes: stack_services(&state, source).flat_map(|own| model.views_of(own)).collect(),
            ..DataRollback::default()
        })
    }
}

/// Stops all services of the target with their present specs.
pub(super) fn stop_and_close(draft: &mut Draft<'_>, source: &str) {
    let before = draft.before.clone();
    for service in stack_services(&before, &draft.stack.clone()) {
        draft.keep(&service.clone().into());
    }
    draft.restored_deployment = Some(present_deployment(&before, &draft.stack).origin());
    let masking = before.masking_services(&draft.stack);
    let settings = Vec::from_iter(masking.values().map(|own| &own.spec.task.container));
    let json = serde_json::to_vec(&settings).expect("specs are valid JSON");
    draft.environment.masking_digest = Some(Digest::of(&json).to_string());
    draft.environment.unmasked = (!masking.is_empty()).then(|| source.to_owned());
    sequence::skip(draft);
}

fn check_stacks(state: &State, source: &str, target: &str) -> Result<(), Error> {
    let refuse = |problem: String| Err(Error::Precondition(problem));
    for name in [source, target] {
        if stack_services(state, name).next().is_none() {
            return Err(Error::NoStack(name.to_owned()));
        } else if under_way(state, name).is_some() {
            return refuse(format!("the data of stack {name} is being replaced: wait for that"));
        }
    }
    let masking = state.masking_services(target);
    if source == target {
        refuse(format!("name another stack than {source} as the target"))
    } else if let Some(origin) = state.unmasked_source(source) {
        refuse(format!("stack {source} has the data of {origin}, which its job has not masked yet"))
    } else if let Some(open) = masking.values().find(|own| has_ports_of_node(&own.spec)) {
        refuse(format!(
            "service {} would serve unmasked data at the ports of its node: remove these ports",
            open.spec.name
        ))
    } else if let Some(stopped) = masking.values().find(|own| own.is_turned_off) {
        let name = &stopped.spec.name;
        refuse(format!("service {name} must run to mask the data: `swarmctl stack start {target}`"))
    } else if Volumes::new(state).rules_of(target) != Some(Rules::Compose) {
        refuse(format!("stack {target} has Docker's rules: run `swarmctl deploy --rules compose`"))
    } else {
        Ok(())
    }
}

/// Fails unless the source has other data for all that the target writes, and that needs a copy.
fn originals(state: &State, source: &str, target: &str) -> Result<Originals, Error> {
    let model = Volumes::new(state);
    let available = model.written_by_stack(source);
    let jobs = stack_services(state, target).filter(|own| own.spec.masks_copies());
    let of_jobs = jobs.flat_map(|job| model.views_of(job)).map(|view| view.name).collect_vec();
    let mut originals = Originals::new();
    for own in model.written_by_stack(target) {
        let name = &own.name;
        // The image of the job can declare a volume, as that of a database does.
        let has_no_data = Derived::of(name).is_some_and(|(_, kind)| {
            kind == Derived::Files || (kind == Derived::Unnamed && of_jobs.contains(name))
        });
        if has_no_data || model.needs_no_copy(target, name) {
            continue;
        }
        let original = original_name(state, source, target, name);
        let same = available.iter().filter(|data| Some(&data.name) == original.as_ref());
        let found = Vec::from_iter(same.cloned());
        let problem = if available.iter().any(|data| data.name == *name) {
            format!("stack {source} writes it too")
        } else if found.is_empty() {
            format!("stack {source} has no such data; name its mount in the label swarm.unsaved")
        } else if found.iter().chain([&own]).any(|data| data.node().is_none()) {
            "it or its original is on no node's own disk".to_owned()
        } else {
            originals.insert(own.name, found);
            continue;
        };
        return Err(Error::Precondition(format!("cannot replace {name}: {problem}")));
    }
    if originals.is_empty() {
        return Err(Error::Precondition(format!(
            "stack {target} has no data that a copy could replace"
        )));
    }
    Ok(originals)
}

/// The source that the same service of the other stack mounts in the place of `name`, or else the
/// volume of that stack with the same name.
fn original_name(state: &State, source: &str, target: &str, name: &str) -> Option<String> {
    let in_source = |own: &str| Some(format!("{source}{}", own.strip_prefix(target)?));
    let by_mount = stack_services(state, target).find_map(|own| {
        let mount = own.spec.task.container.mounts.iter().find(|mount| mount.source == name)?;
        let other = state.service_by_name(&in_source(&own.spec.name)?)?;
        Some(other.spec.task.container.mount_at(&mount.target)?.source.clone())
    });
    by_mount.or_else(|| in_source(name))
}

/// Gives the copies of the source the names of the target. If there are any, none may be missing.
fn renamed(copies: &[ReturnedVolume], originals: &Originals) -> Result<Vec<ReturnedVolume>, Error> {
    let mut renamed = vec![];
    for (name, data) in originals.iter().filter(|_| !copies.is_empty()) {
        let original = &data[0].name;
        let own = Vec::from_iter(copies.iter().filter(|copy| copy.name == *original));
        // A node saves no directory that only has the files of the project.
        if own.is_empty() && !matches!(Derived::of(original), Some((_, Derived::Directory))) {
            return Err(Error::Precondition(format!("there is no copy of {original} for {name}")));
        }
        renamed.extend(own.into_iter().map(|copy| ReturnedVolume {
            name: name.clone(),
            original: Some(original.clone()),
            ..copy.clone()
        }));
    }
    Ok(renamed)
}

/// The question before a copy, with the data that the client must save for it.
fn question(preview: &Draft<'_>, source: &str, originals: &Originals) -> ChangePlan {
    let Draft { before: state, stack: target, .. } = preview;
    let described =
        stack_services(state, target).filter(|own| own.spec.masks_copies()).map(|job| {
            let container = &job.spec.task.container;
            let command = container.command.iter().chain(&container.args).join(" ");
            format!("{} ({})", job.spec.name, format!("{} {command}", container.image).trim_end())
        });
    let jobs = described.format(", ").to_string();
    let last_digest = preview.stored().and_then(|stack| stack.environment.masking_digest.as_ref());
    let mut clients = state.cluster().into_iter().flat_map(|own| own.access.clients.values());
    let editor = clients.find(|client| {
        client
            .confinement
            .as_ref()
            .is_some_and(|key| key.has_stack(target) && !key.has_stack(source))
    });
    let headline = format!(
        "Stack {target} stops, and gets the data of stack {source}. Its own goes to the trash."
    );
    let pairs = originals.iter().map(|(name, data)| format!("  {name} gets {}", data[0].name));
    let placement = pairs.collect();
    let mut plan = ChangePlan { target: Some(headline), placement, ..ChangePlan::default() };
    let risk = |problem, remedy| Risk::new(RiskKind::Unmasked, "", target, problem, remedy);
    if jobs.is_empty() {
        let problem = format!("stack {target} would serve the data of stack {source} as it is");
        plan.risks.push(risk(problem, "check their order, and name a job in x-swarm.after-copy"));
    } else if last_digest != preview.environment.masking_digest.as_ref() {
        let change = format!("job {jobs} or a service that it needs is new or has changed");
        if let Some(editor) = editor {
            let problem = format!("{change}, and client {} can edit it", editor.name);
            plan.risks.push(risk(problem, "check that it masks the data"));
        } else {
            plan.placement.push(format!("The {change}."));
        }
    }
    let present = present_deployment(state, source);
    // Like the copy of a retry, this one never displaces that from before a release.
    let saved = SavedCopy {
        deployment: present.number,
        deployed_at: present.created_at,
        is_retry: true,
        is_rollback: false,
        shares_files: state.cluster().is_some_and(|own| own.is_settled),
    };
    let data = originals.values().flatten().cloned().sorted().dedup().collect();
    let commands = saving::commands(state, source);
    plan.saving = Some(SavePlan { saved, data, commands, kept_images: vec![] });
    plan
}
