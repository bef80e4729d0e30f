//! Runs the [`Notifier`] while this manager is the leader.

use control_api::Notifier;

use crate::loop_context::LoopContext;

pub(crate) async fn run(context: LoopContext) {
    context.term_ended.run_until_cancelled(Box::pin(notify(&context))).await;
}

async fn notify(context: &LoopContext) {
    let leader = &context.leader;
    let mut notifier = Notifier::new(&leader.api, context.proposer.clone());
    loop {
        let queue_length = 0;
        context.monitor.record_run(
            leader.system.now(),
            leader.store.state().version(),
            queue_length,
        );
        // The first pause lets the nodes connect to a new leader.
        tokio::time::sleep(Notifier::PERIOD).await;
        if let Err(error) = notifier.step(leader.system.now()).await {
            tracing::warn!(%error, "failed to notify");
        }
    }
}
