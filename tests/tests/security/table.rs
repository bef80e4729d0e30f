//! Calls every RPC in every role on a real manager, and compares the result with the access rules.

use swarm_tests::cluster::Cluster;
use swarmd::authorize::rules;
use tonic::Code;
use tonic::transport::Channel;
use transport::authorize::Caller;
use types::NodeRole;
use types::access::ClientRole;

use crate::security::caller::{
    INVALID_MESSAGE, as_client, as_node, call, client, join_without_daemon, stranger,
};

/// The manager only rejects an invalid message after it has authorized the caller, so the requests
/// have no effect on the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_is_authorized_for_every_caller() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let worker = join_without_daemon(&cluster, NodeRole::Worker).await;
    let manager = join_without_daemon(&cluster, NodeRole::Manager).await;
    let reader = client(machine, "reader", ClientRole::Reader).await;
    let operator = client(machine, "operator", ClientRole::Operator).await;
    let callers = [
        (Caller::Anyone, stranger(machine).await),
        (Caller::Worker, as_node(&worker, machine).await),
        (Caller::Manager, as_node(&manager, machine).await),
        (Caller::Reader, as_client(&reader, machine).await),
        (Caller::Operator, as_client(&operator, machine).await),
        (Caller::Local, machine.channel().await.unwrap()),
    ];
    assert_eq!(callers.len(), Caller::ALL.len());
    let mut mismatches = vec![];
    for path in proto::rpc_paths() {
        let (_, allowed_callers) = rules().find(|(rule_path, _)| *rule_path == path).unwrap();
        for (caller, channel) in &callers {
            let is_allowed = is_authorized(channel, path).await;
            if is_allowed != allowed_callers.contains(caller) {
                mismatches.push(format!("{caller} on {path}: allowed {is_allowed}"));
            }
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
    // RPCs without a rule are denied to everyone.
    for (caller, channel) in &callers {
        for path in ["/swarm.control.v1.Control/Nothing", "/x/y"] {
            assert!(!is_authorized(channel, path).await, "{caller} on {path}");
        }
    }
    cluster.shutdown().await;
}

async fn is_authorized(channel: &Channel, path: &'static str) -> bool {
    match call(channel, path, INVALID_MESSAGE).await {
        Err(status) => {
            let is_refused = status.message().contains("may not call");
            assert_eq!(is_refused, status.code() == Code::PermissionDenied, "{status:?}");
            !is_refused
        }
        Ok(()) => true,
    }
}
