//! Shows the progress of a drain, with that of its moves.

use std::collections::BTreeSet;

use ctl_client::connection::connect::Connection;
use ctl_client::drain::{self, Until};
use ctl_client::error::Error;
use ctl_client::{node_spec, output};
use ctl_local::volume::mv;
use proto::control::DrainNodeRequest;
use types::drain::{Drain, DrainPhase};

/// Stores a drain, and returns the number of its moves that have ended before this command.
pub(super) async fn begin(
    connection: &Connection,
    request: DrainNodeRequest,
) -> Result<usize, Error> {
    let earlier = node_spec::read(connection, &request.key).await?.drain;
    let key = request.key.clone();
    connection.control().drain_node(request).await?;
    let Some((earlier, present)) = earlier.zip(node_spec::read(connection, &key).await?.drain)
    else {
        return Ok(0);
    };
    let is_continued = present.moves.starts_with(&earlier.moves);
    let open = usize::from(earlier.phase == DrainPhase::Moving);
    Ok(if is_continued { earlier.moves.len().saturating_sub(open) } else { 0 })
}

/// Waits for the drain of a node, and returns the volumes of its moves, except for the first `skipped`.
pub(super) async fn wait(
    connection: &Connection,
    key: &str,
    until: Until,
    mut skipped: usize,
) -> Result<BTreeSet<String>, Error> {
    let mut moved = BTreeSet::new();
    let show = async |drain: &Drain, progress: &str| {
        let is_shown = until == Until::Done || drain.phase.is_preparing();
        if is_shown && !progress.is_empty() {
            output::note(format_args!("node {key}: {progress}"));
        }
        for id in drain.moves.iter().skip(skipped) {
            // The drain reports the failure of a move.
            moved.extend(mv::finish(connection, *id).await.unwrap_or_default());
        }
        skipped = drain.moves.len();
    };
    let waiting = drain::wait(key, until, async || drain::read(connection, key).await, show);
    Box::pin(waiting).await.map_err(|error| error.about(&format!("node {key}")))?;
    if until == Until::Done {
        output::note(format_args!("node {key} is drained"));
    }
    Ok(moved)
}
