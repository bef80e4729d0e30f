//! `GET /events`: the events of this machine, and on a manager also those of the cluster.

use std::borrow::Cow;
use std::future::ready;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use events::Recorded;
use futures::{StreamExt as _, stream};
use serde::Serialize;
use types::image::Reference;
use types::{Event, EventFilter, EventKind, EventQuery, Timestamp};

use crate::request::{Query, Request};
use crate::response::{self, Answer};
use crate::{Error, time};

/// Maximum number of batches of events in one part of the response.
const BATCHES_MAX: usize = 64;

/// An event with the fields that old clients read. They are empty and omitted for most kinds.
#[derive(Serialize)]
struct WithOldFields<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    status: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    from: &'a str,
    #[serde(flatten)]
    event: &'a Event,
}

pub(crate) async fn watch(request: Request) -> Answer {
    let query = event_query(&request.query)?;
    let subscribe = |query| request.api.events.watch(query, Timestamp::now());
    // `watch_as` hides the events that the caller may not see.
    let caller = request.origin.peer.caller();
    let machine_events = control_api::watch_as(caller, query.clone(), subscribe)
        .map_err(|deleted| Error::internal(deleted.to_string()))?
        .map(|batch| batch.events);
    let with_tasks = query.filter.requests(EventKind::Task);
    let cluster = request.unconfirmed_cluster(); // `None` on a worker. Watching needs no quorum.
    let cluster_watch = cluster.map(|cluster| cluster.watch_events(query)).transpose()?;
    // The cluster's copies of `is_local` events are dropped: clients expect each event's container
    // in this machine's list. Docker has no task events, so they are only sent on request.
    let cluster_events = stream::iter(cluster_watch).flatten().map(move |mut batch| {
        let is_requested = |kind: EventKind| with_tasks || kind != EventKind::Task;
        batch.events.retain(|event| !event.is_local && is_requested(event.kind));
        batch.events
    });
    let events =
        stream::select(machine_events, cluster_events).filter(|events| ready(!events.is_empty()));
    let parts = events.ready_chunks(BATCHES_MAX).map(|batches| json_lines(batches.concat()));
    Ok(response::stream(Some("application/json"), parts))
}

fn event_query(query: &Query) -> Result<EventQuery, Error> {
    let parse_time = |name: &str| match query.get(name) {
        "" => Ok(None),
        text => time::parse(text).map(Some).map_err(|problem| Error::field(name, problem)),
    };
    let since = parse_time("since")?;
    let until = parse_time("until")?.filter(|at| at.is_set()); // `until=0` means no end.
    if since.zip(until).is_some_and(|(start, end)| start > end) {
        return Err(Error::invalid("`since` time cannot be after `until` time"));
    }
    Ok(EventQuery {
        filter: EventFilter::lenient(query.filters()?.as_slice().to_vec()),
        // With only `until`, the stream begins with the oldest recorded event.
        since: since.or(until.map(|_| Timestamp(0))),
        until,
        ..EventQuery::default()
    })
}

/// Gives an event the attributes that Docker reports, where those of `swarmctl events` differ.
fn in_terms_of_docker(event: &Event) -> Cow<'_, Event> {
    let (attribute, value) = match (event.kind, event.action.as_str()) {
        (EventKind::Image, "load" | "untag") => ("name", event.id.clone()),
        (EventKind::Image, "pull" | "push") => match event.id.parse::<Reference>() {
            Ok(name) => ("name", name.familiar_name()),
            Err(_) => return Cow::Borrowed(event),
        },
        (EventKind::Volume, "mount") => ("propagation", String::new()),
        _ => return Cow::Borrowed(event),
    };
    let mut event = event.clone();
    event.attributes.insert(attribute.to_owned(), value);
    Cow::Owned(event)
}

/// Formats events one per line. They are sorted, because they come from two merged streams.
fn json_lines(mut events: Vec<Arc<Recorded>>) -> io::Result<Bytes> {
    events.sort_by_key(|event| event.time);
    let mut lines = vec![];
    for recorded in &events {
        let event = &*in_terms_of_docker(recorded);
        let (status, id, from) = match event.kind {
            EventKind::Container => (&*event.action, &*event.id, event.attribute("image")),
            EventKind::Image => (&*event.action, &*event.id, ""),
            _ => ("", "", ""),
        };
        serde_json::to_writer(&mut lines, &WithOldFields { status, id, from, event })?;
        lines.push(b'\n');
    }
    Ok(lines.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read_as_in_docker() {
        let parse = |text| event_query(&Query::parse(text)).map_err(|error| error.message);
        // An unknown filter is ignored.
        assert_eq!(parse(r#"filters={"color":["red"]}"#), Ok(EventQuery::default()));
        assert_eq!(parse("until=5").unwrap().since, Some(Timestamp(0)));
        assert_eq!(parse("since=0").unwrap().since, Some(Timestamp(0)));
        for (text, words) in [("since=6&until=5", "cannot be after"), ("until=x", "until: ")] {
            assert!(parse(text).unwrap_err().contains(words), "{text}");
        }
    }
}
