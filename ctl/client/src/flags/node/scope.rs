//! The note that a list only has the objects of one node, although the swarm has more nodes.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use proto::daemon::GetStatusRequest;
use proto::daemon::get_status_response::State;
use proto::objects::NodeRole;

use crate::connection::connect::Connection;

/// Time limit for the requests of the note. They run beside those of the list.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The note for the command of this process. Scripts get none, and neither does a command whose
/// requests for the note fail or are slow.
pub(super) async fn note(connection: &Connection) -> Option<String> {
    if !io::stdout().is_terminal() || !io::stderr().is_terminal() {
        return None;
    }
    let place = tokio::time::timeout(TIMEOUT, place_for_all_nodes(connection)).await.ok()??;
    let words = std::env::args_os().skip(1).map(|word| report::quote(&word.to_string_lossy()));
    let command = words.collect::<Vec<_>>().join(" ");
    Some(format!(
        "Note: this shows only one node. For the whole swarm, run `swarmctl {command} \
         --all-nodes`{place}."
    ))
}

/// The words that say where `--all-nodes` works. `None` if no further node is known.
async fn place_for_all_nodes(connection: &Connection) -> Option<&'static str> {
    if let Ok(count) = connection.node_count().await {
        return (count > 1).then_some("");
    }
    // A worker cannot list the nodes, but its swarm also has a manager.
    let status = connection.daemon().ok()?.get_status(GetStatusRequest {}).await.ok()?;
    let is_worker = status.state() == State::Active && status.role() == NodeRole::Worker;
    is_worker.then_some(" on a manager")
}
