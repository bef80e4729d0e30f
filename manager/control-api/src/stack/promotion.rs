//! `deploy --images-from`: gives a deployment exactly the images that have worked in another stack.

use std::sync::Arc;

use types::deployment::{Commit, Outcome};
use types::risk::{Risk, RiskKind};
use types::stack::STACK_IMAGE_LABEL;
use types::{ServiceSpec, TaskSpec};

use super::DeployStack;
use super::builds::stored_records;
use super::images::GivenImages;
use super::target::{RollbackGoal, select};
use crate::service::stack_services;
use crate::{ControlApi, Error};

#[derive(Default)]
pub(super) struct Promotion {
    pub(super) images: GivenImages,
    /// The commit of these images, or else that of the files.
    pub(super) commit: Option<Commit>,
    pub(super) risk: Option<Risk>,
    pub(super) warnings: Vec<String>,
}

impl ControlApi {
    /// Puts the images of [`DeployStack::images_from`] into a request whose files have this `commit`.
    pub(super) async fn promote_images(
        &self,
        request: &mut DeployStack,
        commit: Option<Commit>,
    ) -> Result<Promotion, Error> {
        let Some(source) = &request.images_from else {
            return Ok(Promotion { commit, ..Promotion::default() });
        };
        let (specs, tested) = self.last_working_specs(source)?;
        let mut promotion = Promotion {
            risk: commit_risk(source, tested.as_ref(), commit.as_ref()),
            commit: tested,
            ..Promotion::default()
        };
        for own in &mut request.spec.services {
            let key = own.name.strip_prefix(&request.spec.name);
            let other = specs.iter().find(|other| other.name.strip_prefix(source) == key);
            let is_built = own.task.container.image.is_empty();
            // Staging may run a stand-in, such as a mail server that sends nothing.
            let Some(other) =
                other.filter(|other| is_built || is_same_program(&own.task, &other.task))
            else {
                let problem = format!("stack {source} has not tested the image of {}", own.name);
                if is_built {
                    return Err(Error::Precondition(format!("{problem}: deploy that stack first")));
                }
                promotion.warnings.push(format!("{problem}, which therefore follows the files"));
                continue;
            };
            self.check_earlier_image(other).await?;
            Arc::make_mut(&mut own.task).container.image.clone_from(&other.task.container.image);
            let label = other.labels.get_key_value(STACK_IMAGE_LABEL);
            own.labels.extend(label.map(|(key, value)| (key.clone(), value.clone())));
            promotion.images.insert(own.name.clone(), other.task.clone());
        }
        request.builds = stored_records(&self.store.state(), source).to_vec();
        Ok(promotion)
    }

    fn last_working_specs(&self, stack: &str) -> Result<(Vec<ServiceSpec>, Option<Commit>), Error> {
        let state = self.store.state();
        let history = Self { only_reads: true, ..self.clone() }.stack_history(stack)?;
        let Some(last) = history.iter().rfind(|view| view.outcome == Outcome::Succeeded) else {
            let problem = format!("no deployment has worked: see `swarmctl stack history {stack}`");
            return Err(Error::Precondition(format!(
                "stack {stack} has no tested images, because {problem}"
            )));
        };
        // Changes by hand are no part of a deployment.
        let specs = match select(&state, stack, RollbackGoal::Number(last.number)) {
            Ok(Some(target)) => target.objects.services,
            Err(error) if history.last() != Some(last) => return Err(error),
            Ok(None) | Err(_) => {
                stack_services(&state, stack).map(|own| own.spec.clone()).collect()
            }
        };
        Ok((specs, last.commit.clone()))
    }
}

/// Whether two images at most differ in their tags and digests.
fn is_same_program(first: &TaskSpec, second: &TaskSpec) -> bool {
    let [first, second] = [first, second]
        .map(|task| task.container.image.reference().map(|image| (image.domain(), image.path())));
    first == second
}

/// Uncommitted changes in the images only suit a checkout that has some too.
fn commit_risk(source: &str, tested: Option<&Commit>, own: Option<&Commit>) -> Option<Risk> {
    let suits = tested.zip(own).map_or(tested == own, |(tested, own)| {
        tested.hash == own.hash && (own.has_changes || !tested.has_changes)
    });
    let [tested, own] = [tested, own].map(|commit| commit.map_or("none".into(), Commit::to_string));
    let problem =
        format!("the images of stack {source} have the commit {tested}, and the files {own}");
    let remedy = "check out the commit of the images, or deploy that stack first";
    (!suits).then(|| Risk::new(RiskKind::OtherCommit, "", source, problem, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_must_be_from_the_commit_of_the_files() {
        let commit = |text: &str| {
            let hash = text.trim_end_matches('+').to_owned();
            (!text.is_empty()).then(|| Commit { hash, has_changes: text.ends_with('+') })
        };
        for (tested, own, is_risk) in [
            ("", "", false),
            ("a", "a", false),
            ("a", "a+", false),
            ("a+", "a+", false),
            ("a+", "a", true),
            ("a", "b", true),
            ("a", "", true),
            ("", "a", true),
        ] {
            let risk = commit_risk("staging", commit(tested).as_ref(), commit(own).as_ref());
            assert_eq!(risk.is_some(), is_risk, "{tested} {own}");
        }
    }
}
