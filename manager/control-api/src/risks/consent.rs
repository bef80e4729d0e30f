//! Decides which risks of a write the user has accepted. Any other one refuses the write.
//!
//! A request accepts kinds by their names. Docker's clients have no option for that, so a write also
//! accepts the kinds in a label that it sets. An explicit order accepts what it plainly says.

use std::collections::BTreeSet;

use risks::Table;
use types::risk::{Risk, RiskKind, RiskKinds};
use types::service::labels::ACCEPT;
use types::{Labels, Service};

use super::Write;
use crate::{ControlApi, Error};

/// Fails unless the user has accepted all of these risks.
pub(crate) fn check(risks: &[Risk]) -> Result<(), Error> {
    let unaccepted = Vec::from_iter(risks.iter().filter(|risk| !risk.is_accepted).cloned());
    if unaccepted.is_empty() { Ok(()) } else { Err(Error::Risks(unaccepted)) }
}

/// The kinds in the label, if this write sets it. A label that stays accepts nothing.
pub(crate) fn of_label(old: Option<&Labels>, new: &Labels) -> RiskKinds {
    let value = new.get(ACCEPT).filter(|value| old.and_then(|old| old.get(ACCEPT)) != Some(value));
    value.and_then(|value| value.parse().ok()).unwrap_or_default()
}

impl ControlApi {
    /// Fails if a one-off job would be a second server on some data, unless the user accepts that.
    pub(crate) fn accept_command(&self, job: &Service) -> Result<(), Error> {
        let state = self.store.state();
        let mut found = self.with_inputs(&BTreeSet::new(), |inputs| {
            risks::of_command(&Table::new(&state, inputs), job)
        });
        self.accepted.accept(&mut found);
        check(&found)
    }

    /// Marks the risks of a write that the user has accepted.
    pub(crate) fn note_consent(&self, write: Write<'_>, risks: &mut [Risk]) {
        self.accepted.accept(&mut *risks);
        for risk in risks {
            let [old, new] = [write.before, write.after]
                .map(|state| state.service_by_name(&risk.service).map(|service| &**service));
            risk.is_accepted |= is_ordered(risk.kind, old, new);
            if let Some(new) = new {
                of_label(old.map(|old| &old.spec.labels), &new.spec.labels).accept([risk]);
            }
        }
    }
}

/// Whether a risk of this kind is the plain meaning of the change of a service.
fn is_ordered(kind: RiskKind, old: Option<&Service>, new: Option<&Service>) -> bool {
    let Some(old) = old else { return false };
    let Some(new) = new else { return matches!(kind, RiskKind::UnkeptData | RiskKind::Ended) };
    let [from, to] = [old, new].map(|service| service.spec.mode.replicas());
    let is_same_work = old.spec.task.is_same_work(&new.spec.task);
    let scales_down =
        to < from && is_same_work && old.spec.task.placement == new.spec.task.placement;
    // An automatic rollback would do the same, and the last working version is the usual remedy.
    let returns = !is_same_work
        && to <= from
        && old.fallback().is_some_and(|working| working.task == new.spec.task);
    // The data that a service resumes without was left by its scale to 0.
    let resumes = from == Some(0) && is_same_work && kind == RiskKind::LeftData;
    returns || resumes || (scales_down && matches!(kind, RiskKind::LeftData | RiskKind::UnkeptData))
}
