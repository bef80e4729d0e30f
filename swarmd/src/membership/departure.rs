//! The question whether a node may leave, which stops its tasks: how it asks, and how a manager responds.

use std::time::Duration;

use api_grpc::status;
use manager::control_api::ControlApi;
use proto::departures::departures_client::DeparturesClient;
use proto::departures::departures_server::{Departures, DeparturesServer};
use proto::departures::{DepartRequest, DepartResponse};
use tonic::{Code, Request, Response, Status};
use transport::Tls;
use transport::tls::{DialOptions, ExpectRole};

use crate::Error;

/// Time limit for each manager.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The means by which a node reaches its managers.
pub(crate) struct Managers {
    pub(crate) tls: Tls,
    pub(crate) addrs: Vec<String>,
}

impl Managers {
    /// Returns the response of the first manager that can give one.
    pub(crate) async fn send(&self, request: DepartRequest) -> Result<DepartResponse, Error> {
        let mut problem = "the node knows none".to_owned();
        for addr in &self.addrs {
            let asking = async {
                let options = DialOptions::default();
                let connected = self.tls.connect(addr, ExpectRole::Manager, &options).await;
                let channel =
                    connected.map_err(|error| Status::unavailable(failure::chain(&error)))?;
                DeparturesClient::new(channel).depart(request).await
            };
            match tokio::time::timeout(ANSWER_TIMEOUT, Box::pin(asking)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                    return Err(Error::LeaveRefused(status.message().to_owned()));
                }
                Ok(Err(status)) => problem = format!("{addr}: {}", status.message()),
                Err(_) => problem = format!("{addr} does not respond"),
            }
        }
        Err(Error::LeaveRefused(format!(
            "no manager can tell whether the tasks of this node may stop ({problem}): use --force to \
             leave without asking"
        )))
    }
}

pub(crate) fn service(api: ControlApi) -> DeparturesServer {
    DeparturesServer::new(DepartureService(api))
}

struct DepartureService(ControlApi);

#[boxed::future]
impl Departures for DepartureService {
    async fn depart(
        &self,
        request: Request<DepartRequest>,
    ) -> Result<Response<DepartResponse>, Status> {
        let node = transport::authorize::node(&request)?.node_id;
        if !request.into_inner().dry_run {
            self.0.permit_departure(node).await.map_err(status::of)?;
            return Ok(Response::new(DepartResponse::default()));
        }
        let plan = self.0.plan_departure(node).await.map_err(status::of)?;
        Ok(Response::new(DepartResponse { plan: Some((&plan).into()) }))
    }
}
