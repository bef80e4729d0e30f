//! Lists the containers of this machine.

use itertools::Itertools as _;
use selection::container::Selection;
use types::Timestamp;

use crate::Error;
use crate::api::Parts;
use crate::request::Request;
use crate::response::{Answer, ok};
use crate::version::Version;
use crate::wire::container_summary::ContainerSummary;

pub(crate) async fn list(request: Request) -> Answer {
    let query = &request.query;
    let limit: i64 = match query.get("limit") {
        "" => 0,
        text => text
            .parse()
            .map_err(|_| Error::field("limit", format!("{text:?} is not a whole number")))?,
    };
    // A limit of zero or less means no limit.
    let count_max = usize::try_from(limit).ok().filter(|limit| *limit > 0);
    let filters = query.filters()?;
    let selection = Selection::new(filters.as_slice(), query.flag("all"), count_max)?;
    let mut containers = summaries(&request.api, &selection, query.flag("size")).await?;
    if request.version < Version(52) {
        containers.iter_mut().for_each(ContainerSummary::omit_health);
    }
    ok(&containers)
}

/// The selected containers, the newest first.
pub(crate) async fn summaries(
    api: &Parts,
    selection: &Selection<'_>,
    with_size: bool,
) -> Result<Vec<ContainerSummary>, Error> {
    let selected = api.machine.containers.select(selection, with_size).await?;
    let now = Timestamp::now();
    // As in Docker, each `--link` to a container is one more name of it.
    let links = api.machine.containers.link_names().into_iter();
    let mut link_names = links.map(|(name, linked)| (linked.container_id(), name)).into_group_map();
    let summaries = selected.into_iter().map(|(container, document)| {
        let names = link_names.remove(&container.id).unwrap_or_default();
        ContainerSummary::new(container, &names, document, with_size, now)
    });
    Ok(summaries.collect())
}
