//! `deploy` and `rollback --data`, whose clients call the managers and the nodes in turn.

use futures::FutureExt as _;
use manager::control_api::{DeployStack, ReturnData};
use types::deployment::data::DataProgress;

use super::operator::Operator;
use super::stack::STACK;
use crate::convergence::search::Verdict;

/// The time in which the tasks of a stack end, if their nodes respond.
const STOP_SECS: u64 = 4;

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
        if let Some(saving) = &plan.saving {
            self.site.save(saving);
        }
        let Ok(plan) = self.call(self.api.deploy_stack(request)) else { return Ok(()) };
        if let Some(image) = self.file.take_destructive_image() {
            self.site.plan_damage(&before, &self.file.volume(), image)?;
        }
        self.site.ledger.check_command(&before, &self.manager.publish(), plan.risks)
    }

    /// If the tasks do not end in time, the user interrupts the command, and the stack stays stopped.
    pub(super) fn roll_back_data(&mut self) -> Verdict {
        let before = self.manager.publish();
        let preview =
            ReturnData { stack: STACK.to_owned(), dry_run: true, ..ReturnData::default() };
        let Ok(plan) = self.call(self.api.stop_for_data(preview.clone())) else { return Ok(()) };
        if plan.progress != DataProgress::Planned {
            return Ok(());
        }
        let volumes = self.site.select_entries(&plan);
        let request = ReturnData { dry_run: false, present: plan.present, volumes, ..preview };
        let api = self.api.clone();
        let mut stop = Box::pin(api.stop_for_data(request));
        let mut result = self.runtime.block_on(async { (&mut stop).now_or_never() });
        if matches!(result, Some(Err(_))) {
            return Ok(());
        }
        self.site.ledger.check_command(&before, &self.manager.publish(), plan.plan.risks)?;
        self.site.exchange_messages(&mut self.manager.world());
        self.wait(STOP_SECS)?;
        self.manager.publish();
        result = result.or_else(|| self.runtime.block_on(async { (&mut stop).now_or_never() }));
        let Some(Ok(stopped)) = result else { return Ok(()) };
        for volume in &stopped.data.volumes {
            self.site.exchange(&self.manager.world(), volume);
        }
        self.site.exchange_messages(&mut self.manager.world());
        self.call(self.api.start_after_data(STACK, stopped.present)).unwrap();
        Ok(())
    }
}
