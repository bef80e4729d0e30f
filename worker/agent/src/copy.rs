//! The reaction of the agent after the leader has found another machine with the identity of this node.
//!
//! It does not register again before the daemon restarts. It would otherwise take the node as soon
//! as the other machine reboots, and run its tasks with outdated volumes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{AgentMessage, CopyReport, agent_message};
use tokio::task::JoinSet;

use crate::ManagerDialer;

/// The leader stops naming a copy after three periods without a report.
const REPORT_PERIOD: Duration = Duration::from_secs(5);

/// Tells the leader that this copy still runs, so that users see it.
pub(crate) async fn report(
    dialer: &Arc<dyn ManagerDialer>,
    managers: &[String],
    hostname: &str,
) -> Infallible {
    loop {
        // Dropping the set cancels the reports to managers that do not respond.
        let mut reports = JoinSet::new();
        for addr in managers {
            let report = CopyReport { hostname: hostname.to_owned() };
            reports.spawn(send(dialer.clone(), addr.clone(), report));
        }
        tokio::time::sleep(REPORT_PERIOD).await;
    }
}

async fn send(dialer: Arc<dyn ManagerDialer>, addr: String, report: CopyReport) {
    let Ok(channel) = dialer.dial(&addr).await else { return };
    let message = AgentMessage { message: Some(agent_message::Message::Copy(report)) };
    // Every manager responds with an error, because no session starts.
    drop(DispatcherClient::new(channel).session(tokio_stream::once(message)).await);
}
