//! `deploy`, whose client calls the managers and the nodes in turn, and `rollback --data`.

use manager::control_api::{DeployStack, ReturnData, SavingRequest, StackStopper};
use types::deployment::data::DataProgress;
use types::stack::saving::SavedData;

use super::operator::Operator;
use super::stack::STACK;
use crate::convergence::search::Verdict;

impl Operator {
    /// Saves the data that the preview names, and deploys the compose file.
    pub(super) fn deploy(&mut self) -> Verdict {
        let before = self.manager.publish();
        let request =
            DeployStack { spec: self.file.stack(), prune: true, ..DeployStack::default() };
        let preview = DeployStack { dry_run: true, ..request.clone() };
        // A refused request names no risk, and so excuses nothing.
        let Ok(plan) = self.call(self.api.deploy_stack(preview)) else { return Ok(()) };
        if plan.risks.iter().any(|risk| !risk.is_accepted) {
            return Ok(());
        }
        let saved = plan.saving.as_ref().map(|saving| self.site.save(saving));
        let is_complete = saved.as_ref().is_none_or(|(_, is_complete)| *is_complete);
        if !is_complete && !self.accepts_risks {
            return Ok(());
        }
        let copies = saved.map(|(copies, _)| copies).unwrap_or_default();
        let saved = Some(SavedData { plan: plan.saving, copies });
        let saving = SavingRequest { saved, ..SavingRequest::default() };
        let request = DeployStack { saving, ..request };
        let Ok(plan) = self.call(self.api.deploy_stack(request)) else { return Ok(()) };
        if let Some(image) = self.file.take_destructive_image() {
            self.site.plan_damage(&before, &self.file.volume(), image)?;
        }
        self.site.ledger.check_command(&before, &self.manager.publish(), plan.risks)
    }

    /// Returns when the managers have accepted it, so that later commands and faults meet each step.
    pub(super) fn roll_back_data(&mut self) -> Verdict {
        let before = self.manager.publish();
        let stack = STACK.to_owned();
        let attempt = before.version().index;
        let preview = ReturnData { stack, dry_run: true, attempt, ..ReturnData::default() };
        let Ok(plan) = self.call(self.api.return_data(preview.clone())) else { return Ok(()) };
        if plan.progress != DataProgress::Planned {
            return Ok(());
        }
        let volumes = plan.recorded.expect("each deployment has a record").copies;
        let request = ReturnData { dry_run: false, present: plan.present, volumes, ..preview };
        if self.call(self.api.return_data(request)).is_ok() {
            self.return_risks = plan.plan.risks;
        }
        Ok(())
    }

    /// Takes the leader's step that stores the earlier specs of a return.
    pub(super) fn stop_prepared_stack(&mut self) -> Verdict {
        if scheduler::prepared_return(self.manager.world().state()).is_none() {
            return Ok(());
        }
        let before = self.manager.publish();
        self.call(StackStopper::new(&self.api, self.manager.clone()).step()).unwrap();
        self.site.ledger.check_command(&before, &self.manager.publish(), self.return_risks.clone())
    }
}
