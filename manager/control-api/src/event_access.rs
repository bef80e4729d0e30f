//! The part of the events that a caller may see.

use std::sync::Arc;

use event_log::{EventStream, Recorded};
use futures::StreamExt as _;
use transport::authorize::Caller;
use types::docker_names::TASK_ID_LABEL;
use types::{Event, EventKind, EventQuery};

/// Opens a stream of events, and limits it to what this caller may see. All callers except local
/// users and operators count as readers: they see no audit log, no `exec` commands and no local
/// containers, which belong to no service.
pub fn watch_as<E>(
    caller: Caller,
    mut query: EventQuery,
    open_stream: impl FnOnce(EventQuery) -> Result<EventStream, E>,
) -> Result<EventStream, E> {
    if matches!(caller, Caller::Local | Caller::Operator) {
        return open_stream(query);
    }
    // Filters apply to the visible part only. Otherwise a reader could test guesses of a command.
    let filter = std::mem::take(&mut query.filter);
    let batches = open_stream(query)?.filter_map(move |mut batch| {
        let events = batch.events.into_iter().filter(|event| is_visible(event)).map(redact);
        batch.events = events.filter(|event| filter.matches(event)).collect();
        let has_news = batch.missed > 0 || !batch.events.is_empty();
        std::future::ready(has_news.then_some(batch))
    });
    Ok(batches.boxed())
}

/// Whether readers may see an event. The content decides, because events carry no flag
/// for their visibility.
fn is_visible(event: &Event) -> bool {
    let has_attribute = |name: &str| !event.attribute(name).is_empty();
    match event.kind {
        EventKind::Audit => false,
        EventKind::Container => has_attribute(TASK_ID_LABEL),
        // These events do not show whether their container has a service.
        EventKind::Network | EventKind::Volume => !has_attribute("container"),
        // Local containers also have tasks. Only for those are both attributes the same name.
        EventKind::Task => event.attribute("name") != event.attribute("service"),
        EventKind::Builder
        | EventKind::Config
        | EventKind::Daemon
        | EventKind::Image
        | EventKind::Node
        | EventKind::Secret
        | EventKind::Service => true,
    }
}

/// The event without the parts that readers may not see.
fn redact(event: Arc<Recorded>) -> Arc<Recorded> {
    // The action of an `exec` contains its command, as in `exec_start: COMMAND`.
    match event.action.split_once(':') {
        Some((action, _command)) if action.starts_with("exec_") => {
            Arc::new(Recorded::new(Event { action: action.to_owned(), ..Event::clone(&event) }))
        }
        // The other attributes are labels of the image, which may be that of a local container.
        _ if event.kind == EventKind::Image => {
            let mut shown = Event::clone(&event);
            shown.attributes.retain(|key, _| matches!(key.as_str(), "name" | "node.name"));
            Arc::new(Recorded::new(shown))
        }
        // The error of a task can quote its arguments.
        _ if event.kind == EventKind::Task && !event.attribute("error").is_empty() => {
            let mut shown = Event::clone(&event);
            shown.attributes.remove("error");
            Arc::new(Recorded::new(shown))
        }
        _ => event,
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use event_log::Batch;
    use types::{EventFilter, Timestamp};

    use super::*;

    /// The ID of the object of every sample event. Its value does not matter.
    const ID: &str = "5a";
    const SAMPLE_COUNT: usize = 9;

    /// The action and name of each sample event that the caller gets with these filters.
    async fn received(caller: Caller, filters: &[&str]) -> Vec<String> {
        let event =
            |kind, action, name| Event::local(Timestamp(1), kind, action, ID).with("name", name);
        let task_container_event =
            |action| event(EventKind::Container, action, "db.1.x").with(TASK_ID_LABEL, "x");
        let all: [Event; SAMPLE_COUNT] = [
            event(EventKind::Audit, "exec_start", "db.1.x"),
            task_container_event("exec_start: true hunter2"),
            task_container_event("health_status: healthy"),
            event(EventKind::Container, "start", "private").with("owner", "alice"),
            event(EventKind::Network, "connect", "net").with("container", ID),
            event(EventKind::Volume, "mount", "data").with("container", ID),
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
        assert_eq!(received(Caller::Reader, &[]).await, expected);
        assert_eq!(received(Caller::Reader, &["event=exec_start"]).await, expected[..1]);
        assert_eq!(received(Caller::Operator, &[]).await.len(), SAMPLE_COUNT);
        for filter in [
            "event=exec_start: true hunter2",
            "label=owner=alice",
            "container=private",
            "type=audit",
        ] {
            assert_eq!(received(Caller::Local, &[filter]).await.len(), 1, "{filter}");
            assert!(received(Caller::Reader, &[filter]).await.is_empty(), "{filter}");
        }
    }

    #[test]
    fn readers_do_not_see_the_labels_of_images() {
        let event = Event::local(Timestamp(1), EventKind::Image, "pull", ID)
            .with("name", "web")
            .with("owner", "alice");
        assert!(is_visible(&event));
        let shown = redact(Arc::new(Recorded::new(event)));
        assert_eq!((shown.attribute("name"), shown.attribute("owner")), ("web", ""));
    }
}
