//! Clients that can send arbitrary bytes: in all roles, and without a certificate.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use identity::{ClientCredential, Identity, JoinToken, PrivateKey, RootBundle};
use proto::ca::ca_client::CaClient;
use proto::ca::{GetRootCertificateRequest, IssueNodeCertificateRequest};
use proto::control::CreateClientRequest;
use proto::objects;
use swarm_tests::cluster::{Cluster, Machine};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};
use transport::Tls;
use transport::tls::{DialOptions, ExpectRole, bootstrap_channel, client_channel, pinned_channel};
use types::NodeRole;
use types::access::ClientRole;

/// Bytes that are not a valid protobuf message.
pub(crate) const INVALID_MESSAGE: &[u8] = &[0xff];
pub(crate) const EMPTY_MESSAGE: &[u8] = &[];

const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Downloads the root certificates from a manager, without verifying it.
pub(crate) async fn fetch_roots(machine: &Machine) -> RootBundle {
    let client =
        CaClient::new(bootstrap_channel(&machine.advertise_addr().unwrap()).await.unwrap());
    let response = client.get_root_certificate(GetRootCertificateRequest {}).await.unwrap();
    RootBundle::from_pem(response.bundle_pem).unwrap()
}

pub(crate) async fn connect_without_certificate(machine: &Machine) -> Channel {
    pinned_channel(&machine.advertise_addr().unwrap(), &fetch_roots(machine).await).await.unwrap()
}

/// Requests a certificate with a join token, without a daemon.
pub(crate) async fn try_join(machine: &Machine, token: &str) -> Result<Identity, Status> {
    let key = PrivateKey::generate().unwrap();
    let roots = fetch_roots(machine).await;
    let request = IssueNodeCertificateRequest {
        csr_pem: key.csr_pem().unwrap(),
        token: token.to_owned(),
        ..Default::default()
    };
    let issued = CaClient::new(connect_without_certificate(machine).await)
        .issue_node_certificate(request)
        .await?;
    Ok(Identity::new(key, &issued.chain_pem, roots).unwrap())
}

/// Joins a node with a token only, like an attacker who controls a machine.
pub(crate) async fn join_without_daemon(cluster: &Cluster, role: NodeRole) -> Identity {
    let token = cluster.join_token(role).await.unwrap();
    token.parse::<JoinToken>().expect("the manager returns a valid token");
    let machine = cluster.any_manager().await.unwrap();
    try_join(machine, &token).await.unwrap()
}

pub(crate) async fn connect_as_node(identity: &Identity, machine: &Machine) -> Channel {
    let tls = Tls::new(Some(identity.clone())).unwrap();
    let addr = machine.advertise_addr().unwrap();
    tls.connect(&addr, ExpectRole::Manager, &DialOptions::default()).await.unwrap()
}

/// Registers a remote client, which is a user with a certificate, and returns its credential.
pub(crate) async fn register_client(
    machine: &Machine,
    name: &str,
    role: ClientRole,
) -> ClientCredential {
    register_with_grants(machine, name, role, vec![]).await
}

/// A deployer gets the stack with its own name, and these grants.
pub(crate) async fn register_with_grants(
    machine: &Machine,
    name: &str,
    role: ClientRole,
    grants: Vec<String>,
) -> ClientCredential {
    let key = PrivateKey::generate().unwrap();
    let request = CreateClientRequest {
        name: name.to_owned(),
        role: objects::ClientRole::from(role).into(),
        csr_pem: key.csr_pem().unwrap(),
        confinement: (role == ClientRole::Deployer).then(|| objects::Confinement {
            stacks: vec![name.to_owned()],
            grants,
            ..Default::default()
        }),
        ..Default::default()
    };
    let control = machine.control().await.unwrap();
    let response = control.create_client(request).await.unwrap();
    let roots = RootBundle::from_pem(response.root_cert_pem).unwrap();
    ClientCredential::new(key, &response.certificate_pem, roots).unwrap()
}

pub(crate) async fn connect_as_client(credential: &ClientCredential, machine: &Machine) -> Channel {
    client_channel(&machine.advertise_addr().unwrap(), credential).await.unwrap()
}

/// Calls any RPC with one message of these bytes. Returns the final status.
pub(crate) async fn call(
    channel: &Channel,
    path: &'static str,
    message: &[u8],
) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    let request = Request::new(futures::stream::iter([Bytes::copy_from_slice(message)]));
    let exchange = async {
        let path = PathAndQuery::from_static(path);
        let response = grpc.streaming(request, path, RawCodec).await?;
        let mut messages = response.into_inner();
        while messages.message().await?.is_some() {}
        Ok(())
    };
    tokio::time::timeout(CALL_TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| panic!("{path} neither responds nor rejects"))
}

/// Calls any RPC as a client of this release, and returns all its answers and its error as a text.
/// A stream counts as complete after a second of silence.
pub(crate) async fn answers(channel: &Channel, path: &'static str, message: &[u8]) -> String {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.unwrap();
    let mut request = Request::new(futures::stream::iter([Bytes::copy_from_slice(message)]));
    request.metadata_mut().insert(proto::LEVEL_KEY, types::FEATURE_LEVEL.into());
    let mut text = String::new();
    let exchange = async {
        let response = grpc.streaming(request, PathAndQuery::from_static(path), RawCodec).await?;
        let mut messages = response.into_inner();
        while let Ok(next) = tokio::time::timeout(Duration::from_secs(1), messages.message()).await
        {
            let Some(bytes) = next? else { break };
            text.push_str(&String::from_utf8_lossy(&bytes));
        }
        Ok::<_, Status>(())
    };
    let result = tokio::time::timeout(CALL_TIMEOUT, exchange).await;
    if let Err(status) = result.unwrap_or_else(|_| panic!("{path} neither responds nor rejects")) {
        text.push_str(status.message());
        text.push_str(&String::from_utf8_lossy(status.details()));
    }
    text
}

/// Sends and receives the bytes of messages without encoding them.
#[derive(Clone, Copy)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
