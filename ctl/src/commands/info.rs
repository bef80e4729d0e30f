//! `swarmctl info`

mod health;

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Format, print_objects};
use ctl_client::version::remote_status;
use proto::control::{
    GetClusterRequest, ListNetworksRequest, ListNodesRequest, ListServicesRequest,
};
use proto::daemon::get_status_response::State;
use proto::daemon::{GetStatusRequest, GetStatusResponse};
use proto::objects::NodeRole;
use serde_json::{Value, json};
use types::finding::Finding;

/// Display the swarm status of this node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl info
  swarmctl info --format '{{.Swarm.LocalNodeState}}'")]
pub(crate) struct Info {
    /// Format output as json or a Go template such as {{.Swarm.NodeID}}
    #[arg(short, long)]
    format: Option<Format>,
}

/// Cluster information that only managers provide.
#[derive(Default)]
struct ClusterSummary {
    /// Problems of nodes, services and networks.
    problems: Vec<Finding>,
    nodes: usize,
    managers: usize,
    task_history_limit: i64,
    /// `None` if the swarm has the default.
    log_retention: Option<Duration>,
    heartbeat_period: Duration,
    /// Time without contact to a node after which its tasks get replacements.
    replace_after: Duration,
    /// Time without contact after which a node is marked down.
    disconnect_grace: Duration,
    /// The multiplier of the Raft timeouts.
    timeout_factor: u32,
    route_settings: Option<types::route::RouteSettings>,
    trusted_keys: Vec<types::trust::TrustedKey>,
    verifies_local_images: bool,
    encrypts_all: bool,
    /// `None` if the swarm has the default.
    wireguard_port: Option<u32>,
}

impl Info {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let status = if connection.is_remote() {
            remote_status(&connection).await?
        } else {
            connection.daemon()?.get_status(GetStatusRequest {}).await?
        };
        let summary_result =
            if is_active_manager(&status) { Some(read_summary(&connection).await) } else { None };
        // The health line reports the error of a failed summary.
        let health = health::line(&status, summary_result.as_ref());
        let summary = summary_result.and_then(Result::ok);
        match &self.format {
            None => Ok(output::write(&text_page(&status, summary.as_ref(), &health))?),
            Some(format) => {
                print_objects(&[to_json(&status, summary.as_ref(), &health)], Some(format))
            }
        }
    }
}

/// Reads the cluster information. Fails if the swarm has no leader.
async fn read_summary(connection: &Connection) -> Result<ClusterSummary, Error> {
    let control = connection.control();
    let nodes = control.list_nodes(ListNodesRequest::default()).await?.nodes;
    let services = control.list_services(ListServicesRequest::default()).await?.services;
    let networks = control.list_networks(ListNetworksRequest::default()).await?.networks;
    let cluster = control.get_cluster(GetClusterRequest {}).await?.cluster.unwrap_or_default();
    let spec = cluster.spec.unwrap_or_default();
    let grace = spec.disconnect_grace;
    let is_manager = |view: &&proto::control::NodeView| {
        view.node.as_ref().is_some_and(|node| node.manager_status.is_some())
    };
    let trusted_keys = spec.trusted_keys.into_iter().map(TryInto::try_into);
    Ok(ClusterSummary {
        problems: health::problems(&nodes, &services, &networks),
        nodes: nodes.len(),
        managers: nodes.iter().filter(is_manager).count(),
        task_history_limit: spec.task_history_limit,
        log_retention: spec.log_retention.map(Duration::from_nanos),
        heartbeat_period: Duration::from_nanos(spec.heartbeat_period),
        // The tasks of a node are replaced at the latest when it is marked down.
        replace_after: Duration::from_nanos(spec.replace_after.unwrap_or(grace).min(grace)),
        disconnect_grace: Duration::from_nanos(grace),
        // An unset factor is 0, and means 1.
        timeout_factor: cluster.timeout_factor.max(1),
        route_settings: spec.routes.and_then(|routes| routes.try_into().ok()),
        verifies_local_images: spec.verify_local_images.unwrap_or_default(),
        encrypts_all: spec.network.as_ref().is_some_and(|network| network.encrypt_all),
        wireguard_port: spec.network.and_then(|network| network.wireguard_port),
        trusted_keys: trusted_keys.collect::<Result<_, _>>()?,
    })
}

fn is_active_manager(status: &GetStatusResponse) -> bool {
    status.state() == State::Active && status.role() == NodeRole::Manager
}

fn state_name(status: &GetStatusResponse) -> &'static str {
    match status.state() {
        State::Inactive => "inactive",
        State::Pending => "pending",
        State::Active => "active",
        State::Error => "error",
        State::Locked => "locked",
    }
}

fn text_page(status: &GetStatusResponse, summary: Option<&ClusterSummary>, health: &str) -> String {
    let mut lines = vec![format!("Server Version: {}", status.version)];
    // The status of a remote manager has no process ID.
    if status.pid != 0 {
        lines.push(format!("Server PID: {}", status.pid));
    }
    lines.push(format!("Swarm: {}", state_name(status)));
    if !health.is_empty() {
        lines.push(format!(" Health: {health}"));
    }
    if !status.error.is_empty() {
        lines.push(format!(" Error: {}", status.error));
    }
    if !status.node_id.is_empty() {
        lines.push(format!(" NodeID: {}", status.node_id));
        lines.push(format!(" Is Manager: {}", status.role() == NodeRole::Manager));
        lines.push(format!(" ClusterID: {}", status.cluster_id));
    }
    lines.extend(summary.into_iter().flat_map(cluster_lines));
    if !status.advertise_addr.is_empty() {
        lines.push(format!(" Node Address: {}", status.advertise_addr));
    }
    if !status.managers.is_empty() {
        lines.push(" Manager Addresses:".to_owned());
        lines.extend(status.managers.iter().map(|addr| format!("  {addr}")));
    }
    if !status.wireguard.is_empty() {
        lines.push(format!("WireGuard: {}", status.wireguard));
    }
    lines.extend(warnings(status));
    let mut page = String::new();
    lines.iter().for_each(|line| output::push_line(&mut page, line));
    page
}

fn warnings(status: &GetStatusResponse) -> Vec<String> {
    status.ignored_settings.iter().map(|warning| format!("WARNING: {}", warning.problem)).collect()
}

fn cluster_lines(summary: &ClusterSummary) -> Vec<String> {
    let mut lines = vec![
        format!(" Managers: {}", summary.managers),
        format!(" Nodes: {}", summary.nodes),
        " Orchestration:".to_owned(),
        format!("  Task History Retention Limit: {}", summary.task_history_limit),
    ];
    if let Some(retention) = summary.log_retention {
        lines.push(format!("  Log Retention: {}", output::human::go_duration(retention)));
    }
    lines.extend(summary.route_settings.iter().flat_map(super::route::settings));
    if let Some(dns) = summary.route_settings.as_ref().and_then(|routes| routes.acme_dns.as_ref()) {
        lines.push(format!("  DNS Provider: {}", dns.provider));
        lines.push(format!("   Secret: {}", dns.secret));
        lines.push(format!("   Image: {}", dns.image));
        lines.push(format!("   Tested With: {}", dns.domain));
        lines.extend(dns.resolvers.iter().map(|resolver| format!("   Resolver: {resolver}")));
    }
    lines.push(format!(" Encrypt All Networks: {}", summary.encrypts_all));
    lines.extend(summary.wireguard_port.map(|port| format!(" WireGuard Port: {port}")));
    lines.push(" Raft:".to_owned());
    lines.push(format!("  Timeout Factor: {}", summary.timeout_factor));
    lines.push(" Dispatcher:".to_owned());
    for (name, time) in [
        ("Heartbeat Period", summary.heartbeat_period),
        ("Replace After", summary.replace_after),
        ("Disconnect Grace", summary.disconnect_grace),
    ] {
        lines.push(format!("  {name}: {}", output::human::go_duration(time)));
    }
    if !summary.trusted_keys.is_empty() {
        lines.push(" Trusted Keys:".to_owned());
        let keys = summary.trusted_keys.iter().map(ctl_client::flags::signing_keys::describe);
        lines.extend(keys.map(|key| format!("  {key}")));
    }
    if summary.verifies_local_images {
        lines.push(" Verify Local Images: true".to_owned());
    }
    lines
}

/// The status in the format of Docker's API.
fn to_json(status: &GetStatusResponse, summary: Option<&ClusterSummary>, health: &str) -> Value {
    // Docker reports the architecture as `uname -m` does, and not as in `linux/amd64`.
    let architecture = match status.platform.split('/').nth(1).unwrap_or_default() {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        other => other,
    };
    let managers: Vec<_> = status.managers.iter().map(|addr| json!({ "Addr": addr })).collect();
    json!({
        "Architecture": architecture,
        "OSType": "linux",
        "ServerVersion": status.version,
        "Warnings": warnings(status),
        "WireGuard": status.wireguard,
        "Swarm": {
            "NodeID": status.node_id,
            "NodeAddr": status.advertise_addr,
            "LocalNodeState": state_name(status),
            "ControlAvailable": is_active_manager(status),
            "Error": status.error,
            "Health": health,
            "RemoteManagers": managers,
            "Nodes": summary.map_or(0, |summary| summary.nodes),
            "Managers": summary.map_or(0, |summary| summary.managers),
            "RaftTimeoutFactor": summary.map_or(0, |summary| summary.timeout_factor),
            "Cluster": { "ID": status.cluster_id },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_managers_show_cluster_information() {
        let inactive = GetStatusResponse { version: "0.1.0".into(), pid: 7, ..Default::default() };
        assert_eq!(
            text_page(&inactive, None, ""),
            "Server Version: 0.1.0\nServer PID: 7\nSwarm: inactive\n"
        );
        let manager = GetStatusResponse {
            state: State::Active.into(),
            node_id: "n".into(),
            cluster_id: "c".into(),
            role: NodeRole::Manager.into(),
            advertise_addr: "10.0.0.1:2377".into(),
            managers: vec!["10.0.0.1:2377".into()],
            wireguard: "kernel".into(),
            ..inactive
        };
        let summary = ClusterSummary {
            nodes: 5,
            managers: 3,
            task_history_limit: 5,
            heartbeat_period: Duration::from_secs(1),
            ..ClusterSummary::default()
        };
        let page = text_page(&manager, Some(&summary), "healthy");
        for line in [
            " Health: healthy",
            " Is Manager: true",
            " Nodes: 5",
            "  Heartbeat Period: 1s",
            "  10.0.0.1:2377",
            "WireGuard: kernel",
        ] {
            assert!(page.lines().any(|shown| shown == line), "{line}: {page}");
        }
        let object = to_json(&manager, Some(&summary), "healthy");
        assert_eq!(object["Swarm"]["ControlAvailable"], true);
    }
}
