//! Connections to a manager that has other addresses than the advertised one. The number in
//! `manager(1)` is a node ID.

use std::net::SocketAddr;

use failure::chain;
use tokio::net::TcpSocket;
use transport::Tls;
use types::NodeId;
use types::node::ManagerAddresses;

use crate::echo::{Echo, NODES, call};
use crate::fixture::{ANY_PORT, Cluster, TestServer, dial, tls};

/// A manager that responds with its node ID, as a number.
async fn start_manager(cluster: &Cluster, number: u128) -> TestServer {
    let responder = std::sync::Arc::new(move |_: &str| Some(number.to_string()));
    let echo = Echo { responder: Some(responder), ..Echo::default() };
    TestServer::start_at(cluster.manager(number), ANY_PORT, echo).await
}

/// Dials manager 1, which has this list. Returns the number of the manager that responds.
async fn reach(
    client: &Tls,
    advertised: SocketAddr,
    others: &[SocketAddr],
) -> Result<String, transport::tls::Error> {
    client.set_manager_addresses(vec![ManagerAddresses {
        node: NodeId::from_number(1),
        advertised: advertised.to_string(),
        others: others.to_vec(),
    }]);
    Ok(call(&dial(client, advertised).await?, NODES).await.unwrap())
}

#[tokio::test]
async fn other_address_is_only_used_if_the_same_manager_responds() {
    let cluster = Cluster::generate();
    let wanted = start_manager(&cluster, 1).await;
    let different = start_manager(&cluster, 2).await;
    let client = tls(cluster.worker(3));
    // A socket that does not listen refuses connections, and keeps other tests from its port.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(ANY_PORT.parse().unwrap()).unwrap();
    let advertised = closed.local_addr().unwrap();

    assert_eq!(reach(&client, advertised, &[wanted.addr]).await.unwrap(), "1");
    assert_eq!(reach(&client, advertised, &[different.addr, wanted.addr]).await.unwrap(), "1");
    assert_eq!(client.take_reached_managers(), [(NodeId::from_number(1), wanted.addr)].into());
    for others in [&[different.addr][..], &[]] {
        let problem = chain(&reach(&client, advertised, others).await.unwrap_err());
        assert!(problem.contains(&format!("failed to connect to {advertised}")), "{problem}");
    }
    assert!(client.take_reached_managers().is_empty());
}
