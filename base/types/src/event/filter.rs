//! Filters of events, with the keys and meanings of Docker.

use super::{Event, EventKind};
use crate::filter::{Filter, Filters, InvalidFilter};

/// Valid keys. `plugin` is only accepted for compatibility with Docker, and matches nothing.
const KEYS: &[&str] = &[
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "task",
    "type",
    "volume",
];

/// Filters with valid keys. An event must match one value of each key, and every `label` filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventFilter(Vec<Filter>);

impl EventFilter {
    /// Validates the filters.
    ///
    /// # Errors
    /// A key is unknown, or the value of `type` or `scope` matches no event.
    pub fn new(filters: Vec<Filter>) -> Result<Self, InvalidFilter> {
        let to_strings = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let kinds = EventKind::ALL.map(EventKind::name);
        for filter in &filters {
            if !KEYS.contains(&filter.key.as_str()) {
                return Err(InvalidFilter {
                    given: filter.key.clone(),
                    what: "filters",
                    known: to_strings(KEYS),
                });
            }
            let values: &[&str] = match filter.key.as_str() {
                // Docker's type `plugin` is accepted, although no event has it.
                "type" if filter.value == "plugin" => continue,
                "type" => &kinds,
                "scope" => &["local", "swarm"],
                _ => continue,
            };
            if !values.contains(&filter.value.as_str()) {
                return Err(InvalidFilter {
                    given: format!("{}={}", filter.key, filter.value),
                    what: "values",
                    known: to_strings(values),
                });
            }
        }
        Ok(Self(filters))
    }

    /// Accepts all filters, as Docker does: unknown keys are ignored, unknown values match nothing.
    #[must_use]
    pub fn lenient(mut filters: Vec<Filter>) -> Self {
        filters.retain(|filter| KEYS.contains(&filter.key.as_str()));
        Self(filters)
    }

    /// Whether events of this kind are explicitly requested.
    pub fn requests(&self, kind: EventKind) -> bool {
        let mut types = self.0.iter().filter(|filter| filter.is("type"));
        types.any(|filter| filter.value == kind.name())
    }

    /// The individual filters, in their original order.
    pub fn filters(&self) -> &[Filter] {
        &self.0
    }

    pub fn matches(&self, event: &Event) -> bool {
        if self.0.is_empty() {
            return true;
        }
        // `any` is also true if there is no filter with its key.
        let filters = Filters::of_valid(&self.0);
        let matches_object = |key, kind: EventKind| {
            filters.any(key, |value| {
                // An entry of the audit log has the kind of its object in an attribute.
                let is_audit_of_kind =
                    event.kind == EventKind::Audit && event.attribute("type") == kind.name();
                (event.kind == kind || is_audit_of_kind)
                    && (event.id.starts_with(value) || event.attribute("name").starts_with(value))
            })
        };
        // As in Docker, both `exec_start: ls` and `exec_start` match the action `exec_start: ls`.
        let bare_action = event.action.split_once(':').map_or("", |(name, _)| name);
        filters.any("event", |value| value == event.action || value == bare_action)
            && filters.any("type", |value| value == event.kind.name())
            && filters.any("scope", |value| value == event.scope())
            && filters.any("image", |value| has_image(event, value))
            && filters.any("node", |value| is_of_node(event, value))
            && matches_object("container", EventKind::Container)
            && matches_object("volume", EventKind::Volume)
            && matches_object("network", EventKind::Network)
            && matches_object("service", EventKind::Service)
            && matches_object("secret", EventKind::Secret)
            && matches_object("config", EventKind::Config)
            && matches_object("task", EventKind::Task)
            && matches_object("daemon", EventKind::Daemon)
            && filters.any("plugin", |_| false)
            && filters.labels("label", &event.attributes)
    }
}

/// Whether an event is about an image or one of its containers. Tag and digest can be omitted.
fn has_image(event: &Event, image: &str) -> bool {
    let reference = event.attribute(if event.kind == EventKind::Image { "name" } else { "image" });
    let matches_image = |full: &str| {
        let tagged = full.split_once('@').map_or(full, |(tagged, _)| tagged);
        // A colon before a slash belongs to the port of a registry.
        let repository_and_tag = tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let repository = repository_and_tag.map_or(tagged, |(repository, _)| repository);
        [full, tagged, repository].contains(&image)
    };
    matches_image(reference) || (event.kind == EventKind::Image && matches_image(&event.id))
}

/// Whether an event is about a node, or about an object on this node.
fn is_of_node(event: &Event, node: &str) -> bool {
    let (id, name) = match event.kind {
        EventKind::Node => (event.id.as_str(), event.attribute("name")),
        EventKind::Audit if event.attribute("type") == EventKind::Node.name() => {
            (event.id.as_str(), event.attribute("name"))
        }
        _ => (event.node.as_ref().map_or("", |node| node.as_str()), event.attribute("node.name")),
    };
    id.starts_with(node) || name.starts_with(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, Timestamp};

    fn filter(texts: &[&str]) -> Result<EventFilter, InvalidFilter> {
        EventFilter::new(texts.iter().map(|text| text.parse().unwrap()).collect())
    }

    #[test]
    fn filters_match_as_in_docker() {
        let node = NodeId::from_number(7);
        let mut start =
            Event::local(Timestamp(1), EventKind::Container, "exec_start: ls -l", "5a6b")
                .with("name", "web.1")
                .with("image", "registry:5000/nginx:1@sha256:5a")
                .with("tier", "front")
                .with("node.name", "n3");
        start.node = Some(node);
        let update =
            Event::of_cluster(Timestamp(1), EventKind::Service, "update", "9z").with("name", "web");
        // Each row has the filters, and whether they match `start` and `update`.
        for (texts, expected) in [
            (&[][..], [true, true]),
            (&["type=container"], [true, false]),
            (&["type=container", "type=service"], [true, true]),
            (&["type=container", "event=update"], [false, false]),
            (&["event=exec_start"], [true, false]),
            (&["event=exec_start: ls -l"], [true, false]),
            (&["event=exec"], [false, false]),
            (&["container=5a"], [true, false]),
            (&["container=web"], [true, false]),
            (&["service=web"], [false, true]),
            (&["image=registry:5000/nginx"], [true, false]),
            (&["image=registry:5000/nginx:1"], [true, false]),
            (&["image=registry:5000/nginx:1@sha256:5a"], [true, false]),
            (&["image=nginx"], [false, false]),
            (&["node=n3"], [true, false]),
            (&["node=n4"], [false, false]),
            (&["scope=swarm"], [false, true]),
            (&["label=tier"], [true, false]),
            (&["label=tier=back"], [false, false]),
            (&["type=plugin"], [false, false]),
            (&["plugin=x"], [false, false]),
        ] {
            let filter = filter(texts).unwrap();
            assert_eq!([&start, &update].map(|event| filter.matches(event)), expected, "{texts:?}");
        }
        assert!(filter(&[&format!("node={node}")]).unwrap().matches(&start));
    }

    #[test]
    fn entries_of_the_audit_log_match_the_filters_of_their_objects() {
        let entries =
            [("service", "web"), ("secret", "web"), ("node", "n3")].map(|(kind, name)| {
                let entry = Event::of_cluster(Timestamp(1), EventKind::Audit, "update", "5a6b");
                entry.with("type", kind).with("name", name)
            });
        for (text, expected) in [
            ("service=web", [true, false, false]),
            ("service=5a", [true, false, false]),
            ("service=db", [false; 3]),
            ("secret=web", [false, true, false]),
            ("node=n3", [false, false, true]),
        ] {
            let filter = filter(&["type=audit", text]).unwrap();
            assert_eq!(entries.each_ref().map(|entry| filter.matches(entry)), expected, "{text}");
        }
    }

    #[test]
    fn filters_are_validated_and_report_requested_kinds() {
        for (text, expected) in [
            ("color=red", "valid filters are config, container"),
            ("type=stack", "valid values are audit, builder"),
            ("scope=global", "valid values are local, swarm"),
        ] {
            let error = filter(&[text]).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
        assert!(filter(&["type=service "]).is_ok(), "values are trimmed");
        assert!(filter(&["type=audit"]).unwrap().requests(EventKind::Audit));
        assert!(!EventFilter::default().requests(EventKind::Audit));
    }
}
