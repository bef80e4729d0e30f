//! `swarmctl node promote`

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::node_spec::{print_role_plans, set_role};
use ctl_client::objections::Overrule;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use proto::control::GetNodeRequest;
use tokio::time::{Instant, sleep, timeout_at};
use types::NodeRole;
use types::node::NodeState;

/// A node that the other managers cannot reach never gets its vote.
const VOTE_WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Promote one or more workers to managers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node promote n2 n3")]
// The plan hides no values.
#[command(mut_arg("show_values", |flag| flag.hide(true)))]
pub(crate) struct Promote {
    /// Node ID, hostname or unique ID prefix
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    plan: PlanFlags,
    #[command(flatten)]
    overrule: Overrule,
}

impl Promote {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        if self.plan.plan {
            return print_role_plans(&connection, &self.nodes, NodeRole::Manager, &self.plan).await;
        }
        set_role(&connection, &self.nodes, NodeRole::Manager, self.overrule.stop_anyway).await?;
        // The user may stop another manager next, which needs the votes of the new ones.
        let deadline = Instant::now() + VOTE_WAIT_MAX;
        let waits = self.nodes.iter().map(|key| timeout_at(deadline, gets_vote(&connection, key)));
        for (key, result) in self.nodes.iter().zip(futures::future::join_all(waits).await) {
            if result != Ok(true) {
                output::note(format!(
                    "warning: node {key} only counts for the quorum once `swarmctl node ls` shows \
                     it as Reachable"
                ));
            }
        }
        host.learn_managers(&connection).await;
        Ok(())
    }
}

/// Waits until the node votes. Returns `false` if it is absent, or someone has demoted it again.
async fn gets_vote(connection: &Connection, key: &str) -> bool {
    loop {
        let request = GetNodeRequest { key: key.to_owned() };
        // A request can fail while the voters change, so it is repeated too.
        if let Ok(response) = connection.control().get_node(request).await
            && let Ok(view) = response.into_view()
        {
            let is_absent =
                matches!(view.node.status.state, NodeState::Down | NodeState::Disconnected);
            if view.is_reachable || is_absent || view.node.spec.role != NodeRole::Manager {
                return view.is_reachable;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
