//! Connects running tasks to attachable networks, and disconnects them.

use std::net::IpAddr;
use std::sync::Arc;

use store::{Action, ProposeError, RefusalReason, State};
use types::network::NetworkAttachment;
use types::{Network, Task};

use crate::{ControlApi, Error, Invalid, key, validate};

/// Maximum number of retries if other tasks allocate the same address concurrently.
const RETRIES_MAX: usize = 16;

/// Request to connect a task to a network.
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    /// Name, ID or unique ID prefix of the network.
    pub network: String,
    /// Name, ID or unique ID prefix of the task.
    pub task: String,
    /// Additional DNS names of the task on the network.
    pub aliases: Vec<String>,
    /// Requested addresses, at most one per family. A family without one gets a free address.
    pub addresses: Vec<IpAddr>,
}

impl ControlApi {
    /// Connects a running task to an attachable network.
    ///
    /// # Errors
    /// Fails if the network or the task does not exist, or the network is not attachable or has no
    /// free address.
    pub async fn connect_network(
        &self,
        requested: &ConnectOptions,
    ) -> Result<NetworkAttachment, Error> {
        for (index, alias) in requested.aliases.iter().enumerate() {
            validate::alias(&format!("Aliases[{index}]"), alias)?;
        }
        let mut retries = 0;
        loop {
            let state = self.state();
            let (network, task) =
                find_network_and_task(&state, &requested.network, &requested.task)?;
            let free = state.free_addresses(&network, task.id, &requested.addresses);
            let addresses = free.map_err(|(reason, text)| match reason {
                RefusalReason::Malformed => Invalid::new("IPAddress", text).into(),
                _ => Error::Precondition(text),
            })?;
            let attachment = NetworkAttachment {
                network: network.id,
                addresses,
                aliases: requested.aliases.clone(),
            };
            let in_use = |address: String| {
                Error::Precondition(format!(
                    "{address} on network {} is in use: omit --ip to allocate a free address",
                    network.spec.name
                ))
            };
            // `Stale` means that the address is taken, and comes with the text of that address.
            match state.check_connection(task.id, &attachment) {
                Err((RefusalReason::Stale, address)) => return Err(in_use(address)),
                checked => checked.map_err(Error::from_check)?,
            }
            let action = Action::TaskConnect { task: task.id, attachment: attachment.clone() };
            match self.proposer.propose_recorded(vec![action], self.audit_record()).await {
                Ok(_) => return Ok(attachment),
                // Another task got the address first. The next try looks for a free one again.
                Err(ProposeError::Refused(refusal)) if refusal.reason == RefusalReason::Stale => {
                    if retries == RETRIES_MAX {
                        return Err(in_use(refusal.object));
                    }
                    retries += 1;
                }
                Err(error) => return Err(Error::from_propose(error)),
            }
        }
    }

    /// Disconnects a task from a network.
    ///
    /// # Errors
    /// Fails if the network or the task does not exist, or the service of the task requires the
    /// network.
    pub async fn disconnect_network(&self, network: &str, task: &str) -> Result<(), Error> {
        let state = self.state();
        let (network, task) = find_network_and_task(&state, network, task)?;
        state.check_disconnection(task.id, network.id).map_err(Error::from_check)?;
        let action = Action::TaskDisconnect { task: task.id, network: network.id };
        self.propose(vec![action]).await.map(drop)
    }
}

/// Looks up both keys. The key of the task can also be the ID of its container.
fn find_network_and_task(
    state: &State,
    network: &str,
    task: &str,
) -> Result<(Arc<Network>, Arc<Task>), Error> {
    if super::predefined_driver(network).is_some() {
        return Err(Error::Precondition(format!(
            "{network} is a predefined network: use an attachable overlay network, created with \
             `network create --attachable`"
        )));
    }
    let network = key::network(state, network)?;
    let task = match key::task(state, task) {
        Err(Error::NotFound { .. }) => key::task_of_container(state, task),
        found => found,
    };
    Ok((network.clone(), task?.clone()))
}

#[cfg(test)]
mod tests {
    use types::{NetworkSpec, TaskState};

    use super::*;
    use crate::testing::Fixture;

    fn requested(task: &str, addresses: &[&str]) -> ConnectOptions {
        ConnectOptions {
            network: "side".to_owned(),
            task: task.to_owned(),
            aliases: vec!["probe".to_owned()],
            addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        }
    }

    /// Stores the network `side`, whose subnet has five addresses for tasks: 10.0.9.2 to 10.0.9.6.
    async fn add_side_network(fixture: &Fixture) -> Network {
        let network = Network {
            id: types::NetworkId::from_number(5),
            meta: types::Meta::default(),
            spec: NetworkSpec {
                name: "side".to_owned(),
                attachable: true,
                ..NetworkSpec::default()
            },
            subnets: vec![types::network::Subnet {
                subnet: "10.0.9.0/29".parse().unwrap(),
                gateway: "10.0.9.1".parse().unwrap(),
                vni: 4100,
            }],
        };
        fixture.insert(network.clone()).await;
        network
    }

    /// Connects the task to `side`. Returns its address, or the error message.
    async fn outcome(fixture: &Fixture, task: &str, addresses: &[&str]) -> String {
        let attachment = fixture.api.connect_network(&requested(task, addresses)).await;
        attachment.map_or_else(
            |error| error.to_string(),
            |attachment| attachment.addresses[0].to_string(),
        )
    }

    #[tokio::test]
    async fn addresses_are_allocated_and_released() {
        let fixture = Fixture::manager_with_workers(1).await;
        let network = add_side_network(&fixture).await;
        let service = fixture.add_service("web").await;
        for slot in 1..=6 {
            let state = if slot == 6 { TaskState::Starting } else { TaskState::Running };
            fixture.add_task(slot, &service, "n2", state).await;
        }
        let connect = async |task: &str, addresses| outcome(&fixture, task, addresses).await;
        assert_eq!(connect("web.1", &[]).await, "10.0.9.2/29");
        assert_eq!(connect("web.2", &["10.0.9.4"]).await, "10.0.9.4/29");
        for (task, addresses, expected) in [
            ("web.3", &["10.0.9.4"][..], "is in use: omit --ip"),
            ("web.3", &["10.0.9.9"], "10.0.9.9 is not in a subnet of network side"),
            ("web.3", &["10.0.9.7"], "not an available address"),
            ("web.3", &["10.0.9.5", "10.0.9.6"], "one address per address family"),
            ("web.1", &[], "is already connected"),
            ("web.6", &[], "only running tasks"),
            ("web.9", &[], "not found"),
        ] {
            let outcome = connect(task, addresses).await;
            assert!(outcome.contains(expected), "{task} {addresses:?}: {outcome}");
        }
        assert_eq!(connect("web.3", &[]).await, "10.0.9.5/29", "it follows the last allocated one");
        assert_eq!(connect("web.4", &[]).await, "10.0.9.6/29");
        assert_eq!(connect("web.5", &[]).await, "10.0.9.3/29", "the search wraps around");
        fixture.add_task(7, &service, "n2", TaskState::Running).await;
        let full = connect("web.7", &[]).await;
        assert!(full.contains("has no free address"), "{full}");

        let state = fixture.api.state();
        let tasks = state.allocations().tasks_on(network.id).count();
        assert_eq!(tasks, 5, "all attachments are stored");
        fixture.api.disconnect_network("side", "web.1").await.unwrap();
        let again = fixture.api.disconnect_network("side", "web.1").await;
        assert!(again.unwrap_err().to_string().contains("is not connected"));
        assert_eq!(connect("web.7", &[]).await, "10.0.9.2/29");
    }
}
