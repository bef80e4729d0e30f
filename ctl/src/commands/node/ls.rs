//! `swarmctl node ls`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::filter::checked;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::output::format::{Column, Row, hidden, row, shown, table_only};
use ctl_client::output::natural;
use ctl_client::output::task_list::capital;
use proto::control::ListNodesRequest;
use proto::convert::NodeView;
use serde_json::Value;
use types::filter;

const COLUMNS: [Column; 8] = [
    // An asterisk marks the current node. Templates and JSON lack this column.
    table_only("MarkedID", "ID"),
    shown("Hostname", "HOSTNAME"),
    shown("Status", "STATUS"),
    shown("Availability", "AVAILABILITY"),
    shown("ManagerStatus", "MANAGER STATUS"),
    shown("EngineVersion", "ENGINE VERSION"),
    hidden("ID", "ID"),
    hidden("Self", "SELF"),
];

/// List nodes
#[derive(Args, Debug)]
#[command(mut_args(help(
    "id, name, role, node.label or label (engine labels)",
    "{{.ID}} {{.Hostname}}"
)))]
#[command(after_help = "Examples:
  swarmctl node ls
  swarmctl node ls --filter role=manager
  swarmctl node ls --format '{{.Hostname}} {{.Status}}'")]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = checked(&self.list.filters, filter::NODE)?;
        let control = host.connect().await?.control();
        let request = ListNodesRequest { filters };
        let list = control.list_nodes(request).await?;
        let self_id = list.self_id.clone();
        self.list.print(&COLUMNS, node_rows(list.into_views()?, &self_id))
    }
}

fn node_rows(mut views: Vec<NodeView>, self_id: &str) -> Vec<Row> {
    views.sort_by(|left, right| {
        natural::order(&left.node.hostname(), &right.node.hostname())
            .then(left.node.id.cmp(&right.node.id))
    });
    let rows = views.iter().map(|view| {
        let node = &view.node;
        let is_self = node.id.as_str() == self_id;
        let marked_id = format!("{} {}", node.id, if is_self { "*" } else { " " });
        let cells = [
            marked_id.into(),
            node.hostname().into(),
            capital(&node.status.summary()).into(),
            capital(&node.spec.availability.to_string()).into(),
            manager_status(view).into(),
            node.engine_version().into(),
            node.id.to_string().into(),
            Value::from(is_self),
        ];
        row(&COLUMNS, cells)
    });
    rows.collect()
}

/// Manager status of a node. Empty for workers.
pub(super) fn manager_status(view: &NodeView) -> &'static str {
    match view.node.manager_status {
        None => "",
        Some(_) if view.is_leader => "Leader",
        Some(_) if view.is_reachable => "Reachable",
        Some(_) => "Unreachable",
    }
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::{Format, list};
    use types::node::{ManagerStatus, NodeDescription, NodeState, NodeStatus};
    use types::{Node, NodeId, NodeRole, NodeSpec};

    use super::*;

    /// Node 1 is the leader, and only nodes 1 and 2 are reachable.
    fn view(number: u128, name: &str, role: NodeRole, state: NodeState) -> NodeView {
        let manager_status = (role == NodeRole::Manager).then(ManagerStatus::default);
        let node = Node {
            spec: NodeSpec { role, ..NodeSpec::default() },
            role,
            description: Some(NodeDescription {
                hostname: name.into(),
                engine_version: "0.1.0".into(),
                ..NodeDescription::default()
            }),
            status: NodeStatus { state, ..NodeStatus::default() },
            manager_status,
            ..Node::new(NodeId::from_number(number))
        };
        NodeView { node, is_leader: number == 1, is_reachable: number < 3 }
    }

    fn show(format: Option<&str>) -> String {
        let views = vec![
            view(4, "n10", NodeRole::Worker, NodeState::Down),
            view(1, "n1", NodeRole::Manager, NodeState::Ready),
            view(2, "n2", NodeRole::Manager, NodeState::Ready),
            view(3, "n3", NodeRole::Manager, NodeState::Unknown),
        ];
        let self_id = NodeId::from_number(2).to_string();
        let format: Option<Format> = format.map(|format| format.parse().unwrap());
        list(&COLUMNS, node_rows(views, &self_id), format.as_ref(), false).unwrap()
    }

    #[test]
    fn table_matches_docker() {
        let expected = [
            "ID                            HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   \
             ENGINE VERSION",
            "0000000000000000000000001     n1         Ready     Active         Leader           \
             0.1.0",
            "0000000000000000000000002 *   n2         Ready     Active         Reachable        \
             0.1.0",
            "0000000000000000000000003     n3         Unknown   Active         Unreachable      \
             0.1.0",
            "0000000000000000000000004     n10        Down      Active                          \
             0.1.0",
        ];
        assert_eq!(show(None).lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn templates_have_hidden_columns_and_json_lacks_the_mark() {
        assert!(!show(Some("json")).contains("MarkedID"));
        let format = Some("{{.Hostname}}:{{.ManagerStatus}}{{if .Self}}*{{end}}");
        assert_eq!(show(format), "n1:Leader\nn2:Reachable*\nn3:Unreachable\nn10:\n");
    }
}
