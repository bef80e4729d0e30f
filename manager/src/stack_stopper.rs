//! Runs the [`StackStopper`] while this manager is the leader.

use std::time::Duration;

use control_api::StackStopper;

use crate::loop_context::LoopContext;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(context: LoopContext) {
    context.term_ended.run_until_cancelled(Box::pin(stop_stacks(&context))).await;
}

async fn stop_stacks(context: &LoopContext) {
    let leader = &context.leader;
    let stopper = StackStopper::new(&leader.api, context.proposer.clone());
    let mut watch = leader.store.watch();
    loop {
        let version = leader.store.state().version();
        if let Err(error) = stopper.step().await {
            context.monitor.record_error(leader.system.now(), error);
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        let queue_length = 0;
        context.monitor.record_run(leader.system.now(), version, queue_length);
        watch.next().await;
    }
}
