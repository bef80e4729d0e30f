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

/// An event with the fields that old clients read.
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
    let watch = |query| request.api.events.watch(query, Timestamp::now());
    let machine_events = control_api::watch_as(request.origin.peer.caller(), query.clone(), watch)
        .map_err(|deleted| Error::internal(deleted.to_string()))?
        .map(|batch| batch.events);
    let with_tasks = query.filter.requests(EventKind::Task);
    let cluster = request.unconfirmed_cluster();
    let cluster_watch = cluster.map(|cluster| cluster.watch_events(query)).transpose()?;
    // The cluster's copies of the events of machines are dropped: clients expect each event's
    // container in this machine's list. Docker has no task events, so they are sent on request.
    let cluster_events = stream::iter(cluster_watch).flatten().map(move |mut batch| {
        batch
            .events
            .retain(|event| !event.is_local && (with_tasks || event.kind != EventKind::Task));
        batch.events
    });
    let events =
        stream::select(machine_events, cluster_events).filter(|events| ready(!events.is_empty()));
    let parts = events.ready_chunks(BATCHES_MAX).map(|batches| lines(batches.concat()));
    Ok(response::stream(Some("application/json"), parts))
}

fn event_query(query: &Query) -> Result<EventQuery, Error> {
    let time = |name: &str| {
        let at = time::point(query.get(name)).map_err(|problem| Error::field(name, problem))?;
        Ok::<_, Error>((!query.get(name).is_empty()).then_some(at))
    };
    let since = time("since")?;
    let until = time("until")?.filter(|at| at.is_set()); // `until=0` means no end.
    if until.is_some() && since > until {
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

fn lines(mut events: Vec<Arc<Recorded>>) -> io::Result<Bytes> {
    events.sort_by_key(|event| event.time);
    let mut lines = vec![];
    for event in &events {
        let event = &*in_terms_of_docker(event);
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
