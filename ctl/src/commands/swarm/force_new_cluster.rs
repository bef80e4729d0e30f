//! `swarmctl init --force-new-cluster`: continues with a single manager after the others were lost.

use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::human;
use proto::daemon::{ForceNewClusterRequest, ForceNewClusterResponse};
use types::Timestamp;

/// Describes the consequences, prompts unless confirmed by `--yes`, and replaces the lost managers.
pub(super) async fn run(
    host: &Host,
    request: ForceNewClusterRequest,
    is_confirmed: bool,
) -> Result<(), Error> {
    let daemon = host.connect().await?.daemon()?;
    let dry_run_request = ForceNewClusterRequest { dry_run: true, ..request.clone() };
    let consequences = daemon.force_new_cluster(dry_run_request).await?;
    output::note_text(describe(&consequences, Timestamp::now()));
    if !is_confirmed && !output::confirm_or_recommend("Replace the lost managers.", "--yes").await?
    {
        return Ok(output::line("canceled")?);
    }
    let recovered = daemon.force_new_cluster(request).await?;
    output::text(format!(
        "Swarm recovered: current node ({}) is now its only manager.\n",
        recovered.node_id
    ))?;
    Ok(output::line(
        "To add managers, run 'swarmctl node promote NODE', or 'swarmctl join-token manager' and \
         follow the instructions.",
    )?)
}

fn describe(consequences: &ForceNewClusterResponse, now: Timestamp) -> String {
    let mut text = "This node will be the only manager of the swarm.\n\n".to_owned();
    if consequences.nodes > 0 {
        text.push_str(&format!(
            "Kept: {} services, {} nodes, all networks, secrets, configs, join tokens and the root \
             CA.\n\
             Last change that this manager has received: {}.\n",
            consequences.services,
            consequences.nodes,
            human::ago(now, Timestamp(consequences.last_change_at)),
        ));
    }
    text.push_str(
        "Lost: changes that the other managers have made without this one, and their containers.\n\
         Other containers keep running, and workers reconnect on their own.\n",
    );
    if consequences.lost_managers.is_empty() {
        return text;
    }
    text.push_str(
        "\nThese managers become workers when they reach this node. Stop them first if they may \
         still run:\n",
    );
    for manager in &consequences.lost_managers {
        let state = if manager.is_reachable { "responds" } else { "does not respond" };
        text.push_str(&format!("  {} {} {state}\n", manager.hostname, manager.addr));
    }
    text
}

#[cfg(test)]
mod tests {
    use proto::daemon::LostManager;

    use super::*;

    #[test]
    fn consequences_name_the_lost_managers() {
        let now = Timestamp::from_secs(1_000);
        let Timestamp(last_change_nanos) = Timestamp::from_secs(940);
        let mut consequences = ForceNewClusterResponse {
            lost_managers: vec![LostManager {
                hostname: "n2".into(),
                addr: "10.0.0.2:2377".into(),
                is_reachable: false,
            }],
            nodes: 5,
            services: 7,
            last_change_at: last_change_nanos,
            ..ForceNewClusterResponse::default()
        };
        let text = describe(&consequences, now);
        for words in
            ["7 services, 5 nodes", "About a minute ago", "n2 10.0.0.2:2377 does not respond"]
        {
            assert!(text.contains(words), "{words}: {text}");
        }
        consequences.lost_managers.clear();
        assert!(!describe(&consequences, now).contains("These managers"));
    }
}
