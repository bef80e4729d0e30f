//! `swarmctl node demote`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::node_spec::{print_role_plans, set_role};
use ctl_client::objections::Overrule;
use ctl_client::output;
use ctl_client::output::change_plan::PlanFlags;
use proto::control::{GetClusterRequest, GetNodeRequest};
use types::route::RouteList;
use types::{Node, NodeRole};

use crate::commands::route;

const HOSTS_SHOWN_MAX: usize = 5;

/// Demote one or more managers to workers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node demote n3")]
// The plan hides no values.
#[command(mut_arg("show_values", |flag| flag.hide(true)))]
pub(crate) struct Demote {
    /// Node ID, hostname or unique ID prefix
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    plan: PlanFlags,
    #[command(flatten)]
    overrule: Overrule,
}

impl Demote {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        if self.plan.plan {
            return print_role_plans(&connection, &self.nodes, NodeRole::Worker, &self.plan).await;
        }
        // The daemon can be one of these managers, and then answers no request after the change.
        // The change itself reports all errors.
        let warnings = self.lost_proxies(&connection).await.unwrap_or_default();
        set_role(&connection, &self.nodes, NodeRole::Worker, self.overrule.stop_anyway).await?;
        warnings.into_iter().for_each(output::note);
        Ok(())
    }

    /// A warning for each node that stops serving routes.
    async fn lost_proxies(&self, connection: &Connection) -> Result<Vec<String>, Error> {
        let control = connection.control();
        let cluster = control.get_cluster(GetClusterRequest {}).await?.cluster;
        let settings = cluster.and_then(|cluster| cluster.spec?.routes);
        // Only without constraints do the proxies run on the managers.
        if settings.is_some_and(|settings| !settings.constraints.is_empty()) {
            return Ok(vec![]);
        }
        let list = route::list(connection).await?;
        let mut warnings = vec![];
        for key in &self.nodes {
            let view = control.get_node(GetNodeRequest { key: key.clone() }).await?.into_view()?;
            warnings.extend(dns_warning(&view.node, &list));
        }
        Ok(warnings)
    }
}

fn dns_warning(node: &Node, list: &RouteList) -> Option<String> {
    let address = node.address_for_clients().filter(|_| node.role == NodeRole::Manager)?;
    let public = list.routes.iter().filter(|status| status.route.is_in_dns());
    let mut hosts: Vec<_> = public.map(|status| status.route.host.as_str()).collect();
    // The list is ordered by host.
    hosts.dedup();
    if hosts.len() > HOSTS_SHOWN_MAX {
        hosts.splice(HOSTS_SHOWN_MAX.., ["the other routes"]);
    }
    (!hosts.is_empty()).then(|| {
        format!(
            "warning: {} no longer serves routes: make sure that {address} is not in the DNS records of {}",
            node.hostname(),
            hosts.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use types::Timestamp;
    use types::route::RouteStatus;

    use super::*;

    fn list(routes: &[&str]) -> RouteList {
        let status = |route: &&str| RouteStatus {
            route: route.parse().unwrap(),
            service: "web".to_owned(),
            running_tasks: 1,
            desired_tasks: 1,
            not_before: Timestamp::default(),
            not_after: Timestamp::default(),
            next_order_at: Timestamp::default(),
            certificate_problem: String::new(),
            dns_problem: String::new(),
        };
        RouteList { routes: routes.iter().map(status).collect(), ..RouteList::default() }
    }

    #[test]
    fn warning_names_the_hosts_that_may_lead_to_a_manager() {
        let mut node = Node { role: NodeRole::Manager, ..types::testing::node(1) };
        node.status.addr = Some([203, 0, 113, 1].into());
        let routes = list(&["a.example.com", "a.example.com/api", "b.example.com"]);
        let warning = dns_warning(&node, &routes).unwrap();
        let end = "203.0.113.1 is not in the DNS records of a.example.com, b.example.com";
        assert!(warning.ends_with(end), "{warning}");
        assert_eq!(dns_warning(&node, &list(&["app.localhost,tls=off"])), None);
        assert_eq!(dns_warning(&Node { role: NodeRole::Worker, ..node }, &routes), None);
    }
}
