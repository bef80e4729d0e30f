//! Objects that a deployment reads beside another request, so that a distant client waits less often.
//!
//! Nothing depends on these reads. If one fails or is no longer fresh, the step that needs it makes
//! its own request, and reports the error.

use std::time::{Duration, Instant};

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use seal::SealKey;
use types::route::RouteList;
use types::{Node, Service};

use super::all_services;
use crate::commands::route;
use crate::commands::secret::seal_key;

/// After a build, a question or a wait for tasks, the swarm can have changed.
const FRESH_TIME: Duration = Duration::from_secs(2);

pub(super) struct ReadAhead<T>(Option<(Instant, T)>);

impl<T> ReadAhead<T> {
    pub(super) const NONE: Self = Self(None);

    pub(super) fn new(value: Option<T>) -> Self {
        Self(value.map(|read| (Instant::now(), read)))
    }

    pub(super) fn fresh(&self) -> Option<&T> {
        self.0.as_ref().filter(|(read_at, _)| read_at.elapsed() < FRESH_TIME).map(|(_, read)| read)
    }
}

/// The objects for the request of a deployment.
pub(super) struct ForRequest {
    pub(super) seal_key: SealKey,
    pub(super) nodes: Vec<Node>,
}

impl ForRequest {
    pub(super) async fn read(connection: &Connection) -> ReadAhead<Self> {
        let read = tokio::try_join!(seal_key(connection), node::nodes(connection));
        ReadAhead::new(read.ok().map(|(seal_key, nodes)| Self { seal_key, nodes }))
    }
}

/// The objects for the wait and the result. They are only valid if the deployment has changed nothing.
pub(super) struct Unchanged {
    pub(super) services: Vec<Service>,
    pub(super) nodes: Vec<Node>,
    pub(super) routes: RouteList,
}

impl Unchanged {
    pub(super) async fn read(connection: &Connection, stack: &str) -> ReadAhead<Self> {
        let read = tokio::try_join!(
            all_services(connection, stack),
            node::nodes(connection),
            route::list(connection)
        );
        ReadAhead::new(read.ok().map(|(views, nodes, routes)| Self {
            services: views.into_iter().map(|view| view.service).collect(),
            nodes,
            routes,
        }))
    }

    /// The services of a stack, with a request only if they have not been read ahead.
    pub(super) async fn services_or_read(
        known: Option<&Self>,
        connection: &Connection,
        stack: &str,
    ) -> Result<Vec<Service>, Error> {
        if let Some(known) = known {
            return Ok(known.services.clone());
        }
        Ok(all_services(connection, stack).await?.into_iter().map(|view| view.service).collect())
    }
}
