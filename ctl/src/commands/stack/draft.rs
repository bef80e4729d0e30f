//! A deployment that the managers have not stored yet: its request, and where that comes from.

use std::collections::{BTreeMap, BTreeSet};

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_local::build::deployment::Goal;
use proto::control::{DeployStackRequest, ObjectProblem};
use types::{ChangePlan, StackSpec};

use super::checkout::{Checkout, FileSource};
use super::request::plan_or_problems;
use super::transfer::Transfer;

/// The origin of a deployment's services.
pub(super) enum Source<'a> {
    Files(FileSource<'a>),
    /// The stored services, with the images that their tags name now.
    NewImages(&'a Connection, StoredStack),
}

/// A stack with the user's logins for its registries, sealed for the connected manager.
pub(super) struct StoredStack {
    pub(super) name: String,
    pub(super) credentials: BTreeMap<String, Vec<u8>>,
}

pub(super) struct Draft {
    pub(super) connection: Connection,
    pub(super) stack: String,
    pub(super) request: DeployStackRequest,
    /// `None` for [`Source::NewImages`], which needs no files.
    pub(super) checkout: Option<Checkout>,
}

/// The effects that a deployment would have.
pub(super) struct Plan {
    pub(super) changes: ChangePlan,
    pub(super) transfer: Transfer,
}

impl Draft {
    pub(super) async fn read(source: Source<'_>, goal: Goal) -> Result<Self, Error> {
        match source {
            Source::Files(files) => Box::pin(files.read(goal)).await,
            Source::NewImages(connection, StoredStack { name, credentials }) => {
                let request = DeployStackRequest {
                    spec: Some((&StackSpec { name: name.clone(), ..StackSpec::default() }).into()),
                    updates_images: true,
                    credentials,
                    ..DeployStackRequest::default()
                };
                Ok(Self { connection: connection.clone(), stack: name, request, checkout: None })
            }
        }
    }

    /// Makes a dry run, and completes the request with what it has selected.
    pub(super) async fn plan(&mut self) -> Result<Plan, Error> {
        if let Some(checkout) = &mut self.checkout {
            return checkout.plan(&self.connection, &mut self.request).await;
        }
        let dry_run = DeployStackRequest { dry_run: true, ..self.request.clone() };
        Ok(Plan { changes: self.submit(dry_run).await?, transfer: Transfer::default() })
    }

    /// Like [`Self::plan`], without the nodes that an earlier plan has selected.
    #[boxed::local_future]
    pub(super) async fn plan_again(&mut self) -> Result<Plan, Error> {
        self.request.volume_nodes.clear();
        self.plan().await
    }

    /// The managers' plan for a request, or its problems.
    pub(super) async fn submit(&self, request: DeployStackRequest) -> Result<ChangePlan, Error> {
        let response = self.connection.control().deploy_stack(request).await?;
        if let Some(checkout) = &self.checkout {
            return plan_or_problems(&checkout.project, response);
        }
        if response.problems.is_empty() {
            return Ok(response.into_plan()?);
        }
        let to_error = |found: &ObjectProblem| {
            Error::Failed(format!("{} {}: {}", found.kind, found.name, found.problem))
        };
        let result = Error::Advice(format!("Stack {} was not updated.", self.stack));
        Err(Error::Several(response.problems.iter().map(to_error).chain([result]).collect()))
    }

    /// The services that stay in the stack, although its files lack them.
    pub(super) fn leftovers(&self) -> BTreeSet<&str> {
        let unpruned = self.checkout.iter().filter(|_| !self.request.prune);
        unpruned.flat_map(Checkout::unlisted).collect()
    }
}
