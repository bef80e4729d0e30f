//! Events: those of the cluster on a manager, otherwise those of this machine.

use futures::StreamExt as _;
use manager::TaskGroup;
use manager::control_api::watch_as;
use manager::event_log::{Batch, EventStream};
use proto::convert::encode_event;
use proto::events as wire;
use proto::events::events_server::{Events, EventsServer};
use proto::rpc::Responses;
use tonic::{Request, Response, Status};
use transport::authorize::{self, Caller, Origin};
use types::filter::Filter;
use types::{EventFilter, EventQuery, Timestamp};
use worker::NodeEvents;
use worker::events::Journal;

use crate::access::audit::Audit;
use crate::local_socket::control_proxy::ControlProxy;

/// The events for all front ends. Clones share them.
#[derive(Clone)]
pub(crate) struct EventSource {
    control: ControlProxy,
    /// The events of the objects of this machine.
    pub(crate) journal: Journal,
    /// The events of `journal` that the leader has not acknowledged yet.
    pub(crate) outgoing: NodeEvents,
    pub(crate) audit: Audit,
}

/// Whether a stream contains the audit log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AuditEvents {
    Included,
    Omitted,
}

impl EventSource {
    /// Creates the source. Until `tasks` stop, it saves unsent audit events to disk for a restart.
    pub(crate) fn start(control: &ControlProxy, outgoing: NodeEvents, tasks: &TaskGroup) -> Self {
        let saving = outgoing.clone().keep_saving(tasks.stopping());
        tasks.spawn("saving audit events", async move {
            saving.await;
            Ok(())
        });
        let journal = outgoing.journal();
        Self { control: control.clone(), audit: Audit::new(control, &journal), journal, outgoing }
    }

    /// The events that match a query and that the caller may see, in order.
    async fn stream(&self, origin: &Origin, query: EventQuery) -> Result<EventStream, Status> {
        let caller = origin.peer.caller();
        match self.control.caught_up_api().await {
            Ok(api) => {
                api.on_behalf_of(origin, "Watch").watch_events(query).map_err(api_grpc::status::of)
            }
            // A manager that is unavailable does not fall back to the events of this machine,
            // because users would mistake them for those of the cluster. Only a manager knows stacks.
            Err(unavailable) if self.control.is_manager() || caller == Caller::Deployer => {
                Err(unavailable)
            }
            // This node is not a manager. `watch_as` hides the events that the caller may not see.
            Err(_) => {
                watch_as(caller, query, |visible| self.journal.watch(visible, Timestamp::now()))
                    .map_err(|error| Status::failed_precondition(error.to_string()))
            }
        }
    }

    pub(crate) fn into_service(self) -> EventsServer {
        EventsServer::new(self)
    }

    async fn respond(
        &self,
        request: Request<wire::WatchRequest>,
        audit_events: AuditEvents,
    ) -> Result<Response<Responses<wire::WatchResponse>>, Status> {
        let origin = *authorize::origin(&request)?;
        let query = decode_query(request.into_inner(), audit_events)?;
        let events = self.stream(&origin, query).await?;
        Ok(Response::new(events.map(|batch| Ok(encode_batch(&batch))).boxed()))
    }
}

#[boxed::future]
impl Events for EventSource {
    async fn watch(
        &self,
        request: Request<wire::WatchRequest>,
    ) -> Result<Response<Responses<wire::WatchResponse>>, Status> {
        self.respond(request, AuditEvents::Omitted).await
    }

    async fn watch_audit(
        &self,
        request: Request<wire::WatchRequest>,
    ) -> Result<Response<Responses<wire::WatchResponse>>, Status> {
        self.respond(request, AuditEvents::Included).await
    }
}

fn decode_query(request: wire::WatchRequest, audit: AuditEvents) -> Result<EventQuery, Status> {
    let filters = request
        .filters
        .iter()
        .map(|text| text.parse::<Filter>())
        .collect::<Result<_, _>>()
        .map_err(|problem| Status::invalid_argument(format!("invalid filter: {problem}")))?;
    let filter =
        EventFilter::new(filters).map_err(|error| Status::invalid_argument(error.to_string()))?;
    // On the wire, an empty position and a time of 0 mean that the field is not set.
    let position = Some(&request.after).filter(|text| !text.is_empty());
    let time = |nanos: u64| (nanos > 0).then_some(Timestamp(nanos));
    Ok(EventQuery {
        filter,
        after: position.map(|text| text.parse()).transpose().map_err(Status::invalid_argument)?,
        since: time(request.since),
        until: time(request.until),
        with_audit: audit == AuditEvents::Included,
    })
}

fn encode_batch(batch: &Batch) -> wire::WatchResponse {
    // Each event caches its encoding, so that all watchers share the cost.
    let events = batch.events.iter().map(|event| event.encoded(encode_event).to_vec()).collect();
    wire::WatchResponse { missed: batch.missed, events }
}
