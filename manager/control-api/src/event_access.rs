//! The part of the events that a caller may see.

use std::sync::Arc;

use event_log::{EventStream, Recorded};
use futures::StreamExt as _;
use transport::authorize::Caller;
use types::docker_names::TASK_ID_LABEL;
use types::{Event, EventKind, EventQuery};

/// The events of `watch` as this caller may see them. All callers except local users and operators
/// count as readers: they see no audit log, no `exec` commands and no containers without a service.
pub fn watch_as<E>(
    caller: Caller,
    mut query: EventQuery,
    watch: impl FnOnce(EventQuery) -> Result<EventStream, E>,
) -> Result<EventStream, E> {
    if matches!(caller, Caller::Local | Caller::Operator) {
        return watch(query);
    }
    // Filters apply to the visible part only. Otherwise a reader could test guesses of a command.
    let filter = std::mem::take(&mut query.filter);
    let batches = watch(query)?.filter_map(move |mut batch| {
        let events = batch.events.into_iter().filter_map(for_readers);
        batch.events = events.filter(|event| filter.matches(event)).collect();
        std::future::ready((batch.missed > 0 || !batch.events.is_empty()).then_some(batch))
    });
    Ok(batches.boxed())
}

/// Returns the event as a reader may see it, or `None` if it is hidden. The content decides,
/// because stored events and those of older daemons carry no flag for their visibility.
fn for_readers(event: Arc<Recorded>) -> Option<Arc<Recorded>> {
    let is_visible = match event.kind {
        EventKind::Audit => false,
        EventKind::Container => !event.attribute(TASK_ID_LABEL).is_empty(),
        // These events do not show whether their container has a service.
        EventKind::Network | EventKind::Volume => event.attribute("container").is_empty(),
        // The task of a container without a service has the container's name in both attributes.
        EventKind::Task => event.attribute("name") != event.attribute("service"),
        EventKind::Builder
        | EventKind::Config
        | EventKind::Daemon
        | EventKind::Image
        | EventKind::Node
        | EventKind::Secret
        | EventKind::Service => true,
    };
    if !is_visible {
        return None;
    }
    // The action of an `exec` contains its command, as in `exec_start: COMMAND`.
    match event.action.split_once(':') {
        Some((action, _command)) if action.starts_with("exec_") => {
            Some(Arc::new(Recorded::new(Event {
                action: action.to_owned(),
                ..Event::clone(&event)
            })))
        }
        // Attributes other than these two are labels of the image, which may belong to no service.
        _ if event.kind == EventKind::Image => {
            let mut event = Event::clone(&event);
            event.attributes.retain(|key, _| matches!(key.as_str(), "name" | "node.name"));
            Some(Arc::new(Recorded::new(event)))
        }
        _ => Some(event),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use event_log::Batch;
    use types::{EventFilter, Timestamp};

    use super::*;

    /// The action and name of each of nine sample events that the caller gets with these filters.
    async fn visible(caller: Caller, filters: &[&str]) -> Vec<String> {
        let event =
            |kind, action, name| Event::local(Timestamp(1), kind, action, "5a").with("name", name);
        let task_container_event =
            |action| event(EventKind::Container, action, "db.1.x").with(TASK_ID_LABEL, "x");
        let all = [
            event(EventKind::Audit, "exec_start", "db.1.x"),
            task_container_event("exec_start: true hunter2"),
            task_container_event("health_status: healthy"),
            event(EventKind::Container, "start", "private").with("owner", "alice"),
            event(EventKind::Network, "connect", "net").with("container", "5a"),
            event(EventKind::Volume, "mount", "data").with("container", "5a"),
            event(EventKind::Volume, "create", "data"),
            event(EventKind::Task, "update", "private").with("service", "private"),
            event(EventKind::Task, "update", "db.1").with("service", "db"),
        ];
        let filters = filters.iter().map(|text| text.parse().unwrap());
        let query = EventQuery {
            filter: EventFilter::new(filters.collect()).unwrap(),
            with_audit: true,
            ..EventQuery::default()
        };
        let batches: Vec<Batch> = watch_as(caller, query, |query| {
            let events = all
                .into_iter()
                .filter(|event| query.selects(event))
                .map(|event| Arc::new(Recorded::new(event)))
                .collect();
            Ok::<_, Infallible>(futures::stream::iter([Batch { missed: 0, events }]).boxed())
        })
        .unwrap()
        .collect()
        .await;
        let events = batches.iter().flat_map(|batch| &batch.events);
        events.map(|event| format!("{} {}", event.action, event.attribute("name"))).collect()
    }

    #[tokio::test]
    async fn readers_see_neither_commands_nor_containers_without_a_service() {
        let expected =
            ["exec_start db.1.x", "health_status: healthy db.1.x", "create data", "update db.1"];
        assert_eq!(visible(Caller::Reader, &[]).await, expected);
        assert_eq!(visible(Caller::Reader, &["event=exec_start"]).await, expected[..1]);
        assert_eq!(visible(Caller::Operator, &[]).await.len(), 9);
        for filter in [
            "event=exec_start: true hunter2",
            "label=owner=alice",
            "container=private",
            "type=audit",
        ] {
            assert_eq!(visible(Caller::Local, &[filter]).await.len(), 1, "{filter}");
            assert!(visible(Caller::Reader, &[filter]).await.is_empty(), "{filter}");
        }
    }

    #[test]
    fn readers_do_not_see_the_labels_of_images() {
        let event = Event::local(Timestamp(1), EventKind::Image, "pull", "5a")
            .with("name", "web")
            .with("owner", "alice");
        let shown = for_readers(Arc::new(Recorded::new(event))).unwrap();
        assert_eq!((shown.attribute("name"), shown.attribute("owner")), ("web", ""));
    }
}
