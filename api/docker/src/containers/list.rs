//! Lists the containers of this machine.

use std::collections::BTreeSet;

use container_list::{InvalidSelection, Selection};
use proto::local::ListRequest;
use types::Timestamp;

use crate::Error;
use crate::api::Parts;
use crate::request::Request;
use crate::response::{Answer, ok};
use crate::wire::container_summary::ContainerSummary;

pub(crate) async fn list(request: Request) -> Answer {
    let query = &request.query;
    let limit: i64 = match query.get("limit") {
        "" => 0,
        text => text
            .parse()
            .map_err(|_| Error::field("limit", format!("{text:?} is not a whole number")))?,
    };
    let count_max = usize::try_from(limit).ok().filter(|limit| *limit > 0);
    let filters = query.filters()?;
    let selection = Selection::new(filters.as_slice(), query.flag("all"), count_max)?;
    let by_details = filters
        .as_slice()
        .iter()
        .any(|it| it.is("network") || it.is("volume"));
    ok(&summaries(&request.api, &selection, query.flag("size"), by_details).await?)
}

/// The selected containers, the newest first. `by_details` lets filters match the IDs of networks and the
/// targets of mounts, which takes the descriptions of all containers.
pub(crate) async fn summaries(
    api: &Parts,
    selection: &Selection<'_>,
    with_size: bool,
    by_details: bool,
) -> Result<Vec<ContainerSummary>, Error> {
    let service = &api.containers.service;
    let request = ListRequest {
        all: selection.needs_all(),
        with_size,
    };
    let mut containers = api
        .engine
        .local_service(service.clone())
        .containers_of_node(request)
        .await?;
    if by_details {
        let documents = service.describe_each(|_| true).await;
        for container in &mut containers {
            if let Some(document) = documents.get(&container.id) {
                let networks = document.network_settings.networks.iter();
                container
                    .networks
                    .extend(networks.flat_map(|(name, it)| [name.clone(), it.network_id.clone()]));
                container
                    .mounts
                    .extend(document.mounts.iter().map(|it| it.destination.clone()));
            }
        }
    }
    selection.apply(&mut containers)?;
    let ids: BTreeSet<&str> = containers.iter().map(|it| it.id.as_str()).collect();
    let mut documents = service.describe_each(|id| ids.contains(id)).await;
    let now = Timestamp::now();
    let summaries = containers.into_iter().filter_map(|container| {
        // The node keeps the records of tasks longer than their containers.
        let document = documents
            .remove(&container.id)
            .or_else(|| (!container.is_task).then(Default::default))?;
        Some(ContainerSummary::new(container, document, with_size, now))
    });
    Ok(summaries.collect())
}

impl From<InvalidSelection> for Error {
    fn from(error: InvalidSelection) -> Self {
        Self::invalid(error.to_string())
    }
}
