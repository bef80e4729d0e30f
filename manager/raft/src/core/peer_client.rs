//! Client for other members, used by openraft.
//!
//! Each member has one connection per [`Lane`], so that entries and snapshots cannot delay
//! heartbeats and votes. `SharedState::timeouts` scales the time limits on slow networks. Every
//! call needs such a limit, because openraft waits for its end, even after it has stopped leading.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use openraft::error::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, RPCTypes, RaftNetworkFactory};
use proto::raft as pb;
use proto::raft::raft_client::RaftClient;
use proto::rpc::Streaming;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Ballot;
use super::codec::{self, Malformed};
use super::heartbeats::Heartbeats;
use super::shared_state::SharedState;
use super::types::{TypeConfig, Vote};
use crate::snapshot::{Snapshot, SnapshotFile};
use crate::transport::{CallError, Lane, Peers};

/// Time to open a stream of entries, including the connection.
const OPEN_TIMEOUT: Duration = Duration::from_millis(1_000);
/// A stream is closed if its requests receive no response for this long, twice in a row.
const STALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time without a response to a request for a vote after which the connection is replaced.
const VOTE_TIMEOUT: Duration = Duration::from_secs(3);
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Time limit for sending a snapshot, which is added again for every [`BYTES_PER_EXTENSION`].
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_EXTENSION: usize = 8 << 20;

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type BoxStream<'a, T> = Pin<Box<dyn Stream<Item = T> + Send + 'a>>;
type AppendResults<'a> = BoxStream<'a, RpcResult<AppendResult<TypeConfig>>>;

/// Creates the [`PeerClient`]s that openraft requests: several for each other member.
pub(crate) struct PeerFactory {
    peers: Peers,
    snapshots: SnapshotFile,
    shared: Arc<SharedState>,
}

impl PeerFactory {
    pub(crate) fn new(peers: Peers, snapshots: SnapshotFile, shared: Arc<SharedState>) -> Self {
        Self { peers, snapshots, shared }
    }

    fn client(&self, target: u64, node: &BasicNode) -> PeerClient {
        self.shared.set_addr(target, &node.addr);
        PeerClient {
            peers: self.peers.clone(),
            snapshots: self.snapshots.clone(),
            shared: Arc::clone(&self.shared),
            target,
            is_for_heartbeats: false,
            heartbeats: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        self.client(target, node)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        PeerClient { is_for_heartbeats: true, ..self.client(target, node) }
    }
}

/// Client for one member. Connects on first use.
pub(crate) struct PeerClient {
    peers: Peers,
    snapshots: SnapshotFile,
    shared: Arc<SharedState>,
    target: u64,
    /// Whether this client only sends requests without entries, one at a time.
    is_for_heartbeats: bool,
    /// The stream of such a client, which is opened on first use.
    heartbeats: Option<Heartbeats>,
}

impl PeerClient {
    /// The address is always known, because [`PeerFactory::client`] has stored it.
    fn addr(&self) -> String {
        self.shared.addr(self.target).unwrap_or_default()
    }

    /// Records whether the member has responded to a call, and converts an error to openraft's.
    fn record_outcome<T>(
        &self,
        action: RPCTypes,
        lane: Lane,
        outcome: Result<T, CallError>,
    ) -> RpcResult<T> {
        let addr = self.addr();
        match outcome {
            Ok(response) => {
                self.shared.outages.record_response(self.target, &addr, lane);
                Ok(response)
            }
            Err(error) => {
                self.shared.outages.record_failure(self.target, &addr, lane, &error);
                Err(self.rpc_error(action, error))
            }
        }
    }

    fn rpc_error(&self, action: RPCTypes, error: CallError) -> RPCError<TypeConfig> {
        match error {
            CallError::Timeout { waited, .. } => RPCError::Timeout(Timeout {
                action,
                id: self.shared.member_id(),
                target: self.target,
                timeout: waited,
            }),
            CallError::Connect { .. } => RPCError::Unreachable(Unreachable::new(&error)),
            CallError::Removed { .. } => {
                self.shared.record_own_removal();
                RPCError::Unreachable(Unreachable::new(&error))
            }
            CallError::Denied { .. } | CallError::Broken { .. } => {
                RPCError::Network(NetworkError::new(&error))
            }
        }
    }

    fn malformed(error: &Malformed) -> RPCError<TypeConfig> {
        RPCError::Network(NetworkError::new(error))
    }

    async fn request_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        option: &RPCOption,
        ballot: Ballot,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let request = pb::VoteRequest {
            to: self.target,
            vote: Some(codec::vote_to_pb(&rpc.vote)),
            last_log_id: rpc.last_log_id.as_ref().map(codec::log_id_to_pb),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
        };
        let peers = self.peers.clone();
        let shared = Arc::clone(&self.shared);
        let addr = self.addr();
        let member = self.target;
        let (reply, receiver) = oneshot::channel();
        // The call can outlast the election, so that a late response still shows how slow the
        // network is. `receiver` is then gone, and the reply is discarded.
        self.peers.spawn_call(async move {
            let send = |client: RaftClient| async move {
                let sent_at = Instant::now();
                let response = match ballot {
                    Ballot::PreVote => client.pre_vote(request).await,
                    Ballot::Vote => client.vote(request).await,
                };
                if response.is_ok() {
                    shared.timeouts.record_contact(member, Some(sent_at.elapsed()));
                }
                response
            };
            drop(reply.send(peers.call(&addr, Lane::Control, VOTE_TIMEOUT, send).await));
        });
        let time_limit = self.shared.timeouts.scaled(option.soft_ttl());
        // A call whose task ends without a reply counts as unanswered too.
        let outcome = match tokio::time::timeout(time_limit, receiver).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => {
                Err(CallError::Timeout { addr: self.addr(), waited: time_limit })
            }
        };
        let response = self.record_outcome(RPCTypes::Vote, Lane::Control, outcome)?;
        let vote = codec::required_vote(response.vote).map_err(|error| Self::malformed(&error))?;
        let last_log_id = response.last_log_id.map(codec::log_id_from_pb);
        Ok(VoteResponse::new(vote, last_log_id, response.granted))
    }

    async fn heartbeat(
        &mut self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let mut request = codec::append_to_pb(self.target, rpc);
        // Only the leader can measure which members respond, and how slow the network is.
        request.unreachable = self.shared.outages.unreachable(Instant::now()).into_iter().collect();
        request.timeout_factor = self.shared.timeouts.factor();
        let addr = self.addr();
        let time_limit = self.shared.timeouts.scaled(timeout);
        // The previous stream is reused if it still works.
        let usable = self.heartbeats.take_if(|stream| stream.check_usable(&addr, &self.shared));
        let open = || Heartbeats::open(&self.peers, &self.shared, self.target, &addr);
        let sending = self.heartbeats.insert(usable.unwrap_or_else(open)).send(request);
        let outcome = tokio::time::timeout(time_limit, sending)
            .await
            .unwrap_or(Err(CallError::Timeout { addr, waited: time_limit }))
            .inspect_err(|_| self.shared.timeouts.record_miss());
        let response = self.record_outcome(RPCTypes::AppendEntries, Lane::Control, outcome)?;
        codec::append_result_from_pb(response).map_err(|error| Self::malformed(&error))
    }

    async fn send_snapshot(
        &self,
        vote: &Vote,
        snapshot: Snapshot,
    ) -> RpcResult<pb::InstallSnapshotResponse> {
        let addr = self.addr();
        let lane = Lane::Snapshot;
        // openraft repeats this while the member is unreachable, so the state is not read before
        // there is a connection.
        let connected = self.peers.client(&addr, lane).await;
        if let Err(error) = connected {
            return self.record_outcome(RPCTypes::InstallSnapshot, lane, Err(error));
        }
        let snapshots = self.snapshots.clone();
        let header = snapshot.header.clone();
        let joined = tokio::task::spawn_blocking(move || snapshots.state(&snapshot)).await;
        let read_state = joined.map_err(|join_error| NetworkError::new(&join_error))?;
        let state = read_state.map_err(|read_error| NetworkError::new(&read_error))?;
        let request = pb::SnapshotRequest {
            to: self.target,
            vote: Some(codec::vote_to_pb(vote)),
            header: Some(header),
        };
        let bytes = state.len();
        let extensions = u32::try_from(bytes / BYTES_PER_EXTENSION).unwrap_or(u32::MAX);
        let timeout = SNAPSHOT_TIMEOUT.saturating_mul(extensions.saturating_add(1));
        let chunks = chunks(request, state);
        let install = |client: RaftClient| async move { client.install_snapshot(chunks).await };
        let sent = self.peers.call(&addr, lane, timeout, install).await;
        let response = self.record_outcome(RPCTypes::InstallSnapshot, lane, sent)?;
        tracing::info!(member = self.target, addr, bytes, "snapshot sent");
        Ok(response)
    }

    /// Opens a stream that pipelines requests with entries.
    ///
    /// Connects only when there is a request, because the member does not accept the stream before
    /// the first one has identified the sender.
    async fn open_stream<'s, S>(&'s mut self, mut input: S) -> RpcResult<AppendResults<'s>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let Some(first) = input.next().await else { return Ok(Box::pin(futures::stream::empty())) };
        // The connection's task polls the stream, but lacks openraft's task-local clock.
        let rest = self.shared.timeouts.clock.scope_stream(input);
        let input = futures::stream::once(async { first }).chain(rest);
        let unanswered = Arc::new(AtomicUsize::new(0));
        let target = self.target;
        let addr = self.addr();
        let unanswered_for_requests = Arc::clone(&unanswered);
        let requests = input.map(move |rpc| {
            unanswered_for_requests.fetch_add(1, Ordering::Relaxed);
            codec::append_to_pb(target, &rpc)
        });
        let timeout = self.shared.timeouts.scaled(OPEN_TIMEOUT);
        let open = |client: RaftClient| async move { client.append_entries(requests).await };
        let opened = self.peers.call(&addr, Lane::Entries, timeout, open).await;
        // Success is not recorded here: only a response to a request shows that the member works.
        let responses = match opened {
            Ok(responses) => responses,
            Err(error) => {
                return self.record_outcome(RPCTypes::AppendEntries, Lane::Entries, Err(error));
            }
        };
        // Unlike `&mut self`, a shared reference can be copied into each future below.
        let this: &Self = self;
        // The state of `unfold` is the stream of responses, or `None` once the results must end.
        let results = futures::stream::unfold(Some(responses), move |responses| {
            let unanswered = Arc::clone(&unanswered);
            let addr = addr.clone();
            async move {
                let mut responses = responses?;
                let result =
                    this.next_response(&addr, &mut responses, &unanswered).await.transpose()?;
                // An error or a rejection ends the stream: openraft opens a new one.
                let is_accepted = matches!(result, Ok(Ok(_)));
                Some((result, is_accepted.then_some(responses)))
            }
        });
        Ok(Box::pin(results))
    }

    /// Receives and converts a response, which reduces `unanswered`. `None` ends the stream.
    async fn next_response(
        &self,
        addr: &str,
        responses: &mut Streaming<pb::AppendEntriesResponse>,
        unanswered: &AtomicUsize,
    ) -> RpcResult<Option<AppendResult<TypeConfig>>> {
        let received = self.receive(addr, responses, unanswered).await;
        let Some(outcome) = received.transpose() else { return Ok(None) };
        let response = self.record_outcome(RPCTypes::AppendEntries, Lane::Entries, outcome)?;
        unanswered.fetch_sub(1, Ordering::Relaxed);
        codec::append_result_from_pb(response).map(Some).map_err(|error| Self::malformed(&error))
    }

    /// Waits for the next response. Fails if requests are unanswered after two consecutive periods
    /// of [`STALL_TIMEOUT`]; an idle stream stays open.
    async fn receive(
        &self,
        addr: &str,
        responses: &mut Streaming<pb::AppendEntriesResponse>,
        unanswered: &AtomicUsize,
    ) -> Result<Option<pb::AppendEntriesResponse>, CallError> {
        let mut had_unanswered = false;
        loop {
            let period = self.shared.timeouts.scaled(STALL_TIMEOUT);
            if let Ok(response) = tokio::time::timeout(period, responses.message()).await {
                return response
                    .map_err(|status| self.peers.handle_error(addr, Lane::Entries, &status));
            }
            let has_unanswered = unanswered.load(Ordering::Relaxed) > 0;
            if has_unanswered && had_unanswered {
                self.peers.disconnect(addr, Lane::Entries);
                return Err(CallError::Timeout { addr: addr.to_owned(), waited: period });
            }
            had_unanswered = has_unanswered;
        }
    }
}

impl NetBackoff<TypeConfig> for PeerClient {
    // `None` selects the delays in `Config::backoff`.
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetVote<TypeConfig> for PeerClient {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(rpc, &option, Ballot::Vote).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.request_vote(rpc, &option, Ballot::PreVote).await
    }
}

impl NetStreamAppend<TypeConfig> for PeerClient {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<AppendResults<'s>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if !self.is_for_heartbeats {
                return self.open_stream(input).await;
            }
            let timeout = option.soft_ttl();
            let mut results = Vec::new();
            while let Some(rpc) = input.next().await {
                results.push(self.heartbeat(&rpc, timeout).await);
            }
            Ok(Box::pin(futures::stream::iter(results)) as AppendResults<'s>)
        })
    }
}

impl NetSnapshot<TypeConfig> for PeerClient {
    type SnapshotData = Snapshot;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, Snapshot>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(&vote, snapshot.snapshot) => sent?,
        };
        let vote = codec::required_vote(sent.vote).map_err(|error| Self::malformed(&error))?;
        Ok(SnapshotResponse::new(vote))
    }
}

impl NetTransferLeader<TypeConfig> for PeerClient {
    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<Result<(), TransferLeaderError<TypeConfig>>> {
        let request = pb::TransferLeaderRequest {
            to: self.target,
            from_leader: Some(codec::vote_to_pb(rpc.from_leader())),
            successor: *rpc.to_node_id(),
            last_log_id: rpc.last_log_id().map(codec::log_id_to_pb),
        };
        let addr = self.addr();
        let timeout = self.shared.timeouts.scaled(option.soft_ttl());
        let transfer = |client: RaftClient| async move { client.transfer_leader(request).await };
        let sent = self.peers.call(&addr, Lane::Control, timeout, transfer).await;
        let response = sent.map_err(|error| self.rpc_error(RPCTypes::TransferLeader, error))?;
        let is_accepted = response.refusal.is_empty();
        if is_accepted {
            return Ok(Ok(()));
        }
        // openraft only logs the rejection, so its kind does not matter here.
        Err(RPCError::Network(NetworkError::from_string(response.refusal)))
    }
}

/// Splits a snapshot into messages: first `request`, then the state in chunks.
fn chunks(
    request: pb::SnapshotRequest,
    state: Arc<Vec<u8>>,
) -> impl Stream<Item = pb::SnapshotChunk> + Send + 'static {
    use pb::snapshot_chunk::Part;
    let first_chunk = pb::SnapshotChunk { part: Some(Part::Request(request)) };
    let chunk_count = state.len().div_ceil(SNAPSHOT_CHUNK_BYTES);
    let data = futures::stream::iter(0..chunk_count).map(move |index| {
        let start = index * SNAPSHOT_CHUNK_BYTES;
        let end = (start + SNAPSHOT_CHUNK_BYTES).min(state.len());
        pb::SnapshotChunk { part: Some(Part::Data(state[start..end].to_vec())) }
    });
    futures::stream::once(async { first_chunk }).chain(data)
}
