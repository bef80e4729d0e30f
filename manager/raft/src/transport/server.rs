//! gRPC service for other members.

use std::sync::Arc;
use std::time::Duration;

use proto::raft as pb;
use proto::raft::raft_server;
use proto::rpc::{Responses, Streaming};
use tonic::{Request, Response, Status};

use super::member_to_pb;
use crate::core::{Ballot, Core};
use crate::membership::Delivery;
use crate::{Admission, Committed, Error, Raft};

/// gRPC service of a member, created by [`Raft::grpc_service`].
pub struct GrpcService {
    raft: Raft,
    /// Decides on requests to join. If absent, all of them are granted.
    admission: Option<Arc<dyn Admission>>,
}

impl GrpcService {
    pub(crate) fn new(raft: Raft, admission: Option<Arc<dyn Admission>>) -> Self {
        Self { raft, admission }
    }

    fn core(&self) -> &Core {
        &self.raft.inner.core
    }

    /// The response lists the current members, also after a refusal.
    fn membership_response(&self, outcome: Result<(), Error>) -> Response<pb::MembershipResponse> {
        let members = self.raft.inner.status.borrow().members.clone();
        Response::new(pb::MembershipResponse {
            refusal: outcome.err().map(|error| error.to_refusal()),
            members: members.iter().map(|member| member_to_pb(member.id, &member.addr)).collect(),
        })
    }
}

type GrpcResult<T> = Result<Response<T>, Status>;

#[boxed::future]
impl raft_server::Raft for GrpcService {
    async fn append_entries(
        &self,
        request: Request<Streaming<pb::AppendEntriesRequest>>,
    ) -> GrpcResult<Responses<pb::AppendEntriesResponse>> {
        self.core().serve_append(request.into_inner()).await.map(Response::new)
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> GrpcResult<pb::VoteResponse> {
        self.core().serve_vote(request.into_inner(), Ballot::Vote).await.map(Response::new)
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> GrpcResult<pb::VoteResponse> {
        self.core().serve_vote(request.into_inner(), Ballot::PreVote).await.map(Response::new)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> GrpcResult<pb::InstallSnapshotResponse> {
        self.core().serve_snapshot(request.into_inner()).await.map(Response::new)
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> GrpcResult<pb::TransferLeaderResponse> {
        // The transfer of leadership runs in its own task, so that it continues if the leader
        // cancels the call after its short timeout.
        let inner = Arc::clone(&self.raft.inner);
        let request = request.into_inner();
        let tasks = &self.raft.inner.tasks;
        let transfer = tasks.spawn(async move { inner.serve_transfer(request).await });
        let outcome = transfer.await.map_err(|_| Status::unavailable("the transfer failed"))?;
        outcome.map(Response::new)
    }

    async fn propose(
        &self,
        request: Request<pb::ProposeRequest>,
    ) -> GrpcResult<pb::ProposeResponse> {
        use pb::propose_response::Outcome;
        let request = request.into_inner();
        let timeout = Duration::from_millis(request.timeout_ms.into());
        let outcome = match self.raft.inner.serve_proposal(request.data.into(), timeout).await {
            Ok(Committed { index, response }) => {
                Outcome::Committed(pb::Committed { index, response })
            }
            Err(refusal) => Outcome::Refusal(refusal),
        };
        Ok(Response::new(pb::ProposeResponse { outcome: Some(outcome) }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> GrpcResult<pb::ReadIndexResponse> {
        use pb::read_index_response::Outcome;
        let timeout = Duration::from_millis(request.into_inner().timeout_ms.into());
        let outcome = match self.raft.inner.serve_read_index(timeout).await {
            Ok(index) => Outcome::Index(index),
            Err(refusal) => Outcome::Refusal(refusal),
        };
        Ok(Response::new(pb::ReadIndexResponse { outcome: Some(outcome) }))
    }

    async fn add_member(
        &self,
        request: Request<pb::AddMemberRequest>,
    ) -> GrpcResult<pb::MembershipResponse> {
        let (_, extensions, request) = request.into_parts();
        let member =
            request.member.ok_or_else(|| Status::invalid_argument("the member is missing"))?;
        // Protobuf decodes absent fields as zero and as an empty text.
        if member.id == 0 || member.addr.is_empty() {
            return Err(Status::invalid_argument("a member requires an ID and an address"));
        }
        // An admission also arranges that the member is added. A request that a follower forwards
        // needs none. The flag is trusted, because the daemon only lets managers make this call.
        let added = match &self.admission {
            Some(admission) if !request.forwarded => {
                admission.admit(&extensions, member.id, &member.addr).await
            }
            Some(_) | None => {
                let delivery = Delivery::from_forwarded_flag(request.forwarded);
                self.raft.inner.add_member(member.id, &member.addr, delivery).await
            }
        };
        Ok(self.membership_response(added))
    }

    async fn remove_member(
        &self,
        request: Request<pb::RemoveMemberRequest>,
    ) -> GrpcResult<pb::MembershipResponse> {
        let request = request.into_inner();
        let delivery = Delivery::from_forwarded_flag(request.forwarded);
        let removed = self.raft.inner.remove_member(request.id, delivery).await;
        Ok(self.membership_response(removed))
    }

    async fn health(&self, _: Request<pb::HealthRequest>) -> GrpcResult<pb::HealthResponse> {
        Ok(Response::new(pb::HealthResponse { member_id: self.raft.member_id() }))
    }

    async fn notify_removed(
        &self,
        request: Request<pb::NotifyRemovedRequest>,
    ) -> GrpcResult<pb::NotifyRemovedResponse> {
        // A notice with another ID is meant for an earlier member at this address.
        if request.into_inner().id == self.raft.member_id() {
            self.raft.inner.shared.record_own_removal();
        }
        Ok(Response::new(pb::NotifyRemovedResponse {}))
    }
}
