//! Calls every RPC in every role on a real manager, and compares the result with the access rules.

use swarm_tests::cluster::Cluster;
use swarmd::authorize::rules;
use tonic::Code;
use tonic::transport::Channel;
use transport::authorize::Caller;
use types::NodeRole;
use types::access::ClientRole;

use crate::security::caller::{
    INVALID_MESSAGE, call, connect_as_client, connect_as_node, connect_without_certificate,
    join_without_daemon, register_client,
};

/// Each RPC must admit exactly the callers of its rule. Every call sends an invalid message, which
/// the manager only rejects after it has authorized the caller, so no call has an effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_is_authorized_for_every_caller() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    // A manager without a daemon reports no feature level, so the deployer comes first.
    let deployer = register_client(machine, "deployer", ClientRole::Deployer).await;
    let worker = join_without_daemon(&cluster, NodeRole::Worker).await;
    let manager = join_without_daemon(&cluster, NodeRole::Manager).await;
    let reader = register_client(machine, "reader", ClientRole::Reader).await;
    let operator = register_client(machine, "operator", ClientRole::Operator).await;
    let callers = [
        (Caller::Deployer, connect_as_client(&deployer, machine).await),
        (Caller::Anyone, connect_without_certificate(machine).await),
        (Caller::Worker, connect_as_node(&worker, machine).await),
        (Caller::Manager, connect_as_node(&manager, machine).await),
        (Caller::Reader, connect_as_client(&reader, machine).await),
        (Caller::Operator, connect_as_client(&operator, machine).await),
        (Caller::Local, machine.channel().await.unwrap()),
    ];
    assert_eq!(callers.len(), Caller::ALL.len());
    let mut mismatches = vec![];
    for path in proto::rpc_paths() {
        let rule = rules().find(|(rule_path, _)| *rule_path == path);
        let (_, allowed_callers) = rule.unwrap_or_else(|| panic!("{path} has no rule"));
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
    let Err(status) = call(channel, path, INVALID_MESSAGE).await else { return true };
    let is_refused = status.code() == Code::PermissionDenied;
    // Only the authorization layer may use this code, and it always explains its refusal.
    assert_eq!(status.message().contains("may not call"), is_refused, "{status:?}");
    !is_refused
}
