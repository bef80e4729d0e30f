//! Events of the cluster and of its nodes, in the terms of Docker.

mod author;
mod filter;
mod index;
mod kind;

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde::ser::{SerializeStruct as _, Serializer};

use crate::docker_names::SERVICE_ID_LABEL;
use crate::{Labels, NodeId, Service, Timestamp};

pub use author::Author;
pub use filter::EventFilter;
pub use index::EventIndex;
pub use kind::EventKind;

/// Approximate size of an event without its texts, in bytes.
const OVERHEAD_BYTES: usize = 200;

/// Something that happened to an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Position among all events. It determines their order, because the clocks of nodes differ.
    pub index: EventIndex,
    pub time: Timestamp,
    pub kind: EventKind,
    /// The change, such as `create` or `exec_start: ls`.
    pub action: String,
    /// ID of the object.
    pub id: String,
    /// Details, such as the name of the object and what has changed.
    pub attributes: Labels,
    /// Whether the object belongs to one machine, and not to the cluster.
    pub is_local: bool,
    /// The node of a local object; `None` if that machine is in no cluster.
    pub node: Option<NodeId>,
}

/// The events that a user requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventQuery {
    pub filter: EventFilter,
    /// Continues after this event. The query fails if events after it were already deleted.
    pub after: Option<EventIndex>,
    /// Time of the first event. If neither this nor `after` is set, only new events are returned.
    pub since: Option<Timestamp>,
    /// Time of the last event; `None` follows new events without an end.
    pub until: Option<Timestamp>,
    /// Whether the user may see events of [`EventKind::Audit`], which name the authors of changes.
    pub with_audit: bool,
}

impl Event {
    /// Like [`Self::of_cluster`], for an object of this machine.
    #[must_use]
    pub fn local(time: Timestamp, kind: EventKind, action: &str, id: impl ToString) -> Self {
        Self { is_local: true, ..Self::of_cluster(time, kind, action, id) }
    }

    /// Creates an event of an object of the cluster. Its index is set when it is recorded.
    #[must_use]
    pub fn of_cluster(time: Timestamp, kind: EventKind, action: &str, id: impl ToString) -> Self {
        Self {
            index: EventIndex::default(),
            time,
            kind,
            action: action.to_owned(),
            id: id.to_string(),
            attributes: Labels::new(),
            is_local: false,
            node: None,
        }
    }

    /// Adds an attribute, unless its value is empty.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        let value = value.to_string();
        if !value.is_empty() {
            self.attributes.insert(name.to_owned(), value);
        }
        self
    }

    /// Adds the user who has caused it.
    #[must_use]
    pub fn by(self, author: &Author) -> Self {
        self.with("user", &author.user)
            .with("origin", &author.origin)
            .with("certificate", &author.certificate)
            .with("request", &author.request)
    }

    /// The value of an attribute; empty if it is missing, because [`Self::with`] omits empty ones.
    pub fn attribute(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", String::as_str)
    }

    /// Whether it is an event of this service, or of one of its tasks or containers. The report of
    /// a gap concerns all services.
    #[must_use]
    pub fn concerns(&self, service: &Service) -> bool {
        match self.kind {
            _ if self.action == "missed" => true,
            EventKind::Service => self.id == service.id.as_str(),
            EventKind::Task => service.had_name(self.attribute("service"), self.time),
            EventKind::Container => self.attribute(SERVICE_ID_LABEL) == service.id.as_str(),
            _ => false,
        }
    }

    /// The approximate number of bytes that the event takes in memory and in messages.
    pub fn bytes(&self) -> usize {
        let attributes = self.attributes.iter().map(|(name, value)| name.len() + value.len());
        OVERHEAD_BYTES + self.id.len() + self.action.len() + attributes.sum::<usize>()
    }

    /// The scope of the object, as in Docker.
    pub fn scope(&self) -> &'static str {
        if self.is_local { "local" } else { "swarm" }
    }
}

impl EventQuery {
    /// Whether this event is requested.
    pub fn selects(&self, event: &Event) -> bool {
        (self.with_audit || event.kind != EventKind::Audit)
            && self.since.is_none_or(|since| event.time >= since)
            && self.until.is_none_or(|until| event.time <= until)
            && self.filter.matches(event)
    }
}

/// The JSON format of Docker's API 1.52.
impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Actor<'a> {
            #[serde(rename = "ID")]
            id: &'a str,
            attributes: &'a Labels,
        }
        let actor = Actor { id: &self.id, attributes: &self.attributes };
        let mut fields = serializer.serialize_struct("Event", 6)?;
        fields.serialize_field("Type", self.kind.name())?;
        fields.serialize_field("Action", &self.action)?;
        fields.serialize_field("Actor", &actor)?;
        fields.serialize_field("scope", self.scope())?;
        fields.serialize_field("time", &Duration::from_nanos(self.time.0).as_secs())?;
        fields.serialize_field("timeNano", &self.time.0)?;
        fields.end()
    }
}

/// One line for logs. Quotes keep attributes apart, whatever they contain.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {}", self.kind, self.action, self.id)?;
        self.attributes.iter().try_for_each(|(name, value)| write!(f, " {name}={value:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_cannot_forge_others() {
        let event = Event::local(Timestamp(7), EventKind::Container, "exec_start: a", "5a")
            .with("subject", "a\" user=\"root\"\n")
            .with("user", "client ci")
            .with("empty", "");
        let expected =
            r#"container "exec_start: a" 5a subject="a\" user=\"root\"\n" user="client ci""#;
        assert_eq!(event.to_string(), expected);
    }

    #[test]
    fn json_has_the_fields_of_docker() {
        let time = Timestamp(1_700_000_000_123_456_789);
        let event = Event::of_cluster(time, EventKind::Service, "update", "x1").with("name", "web");
        assert_eq!(
            serde_json::to_string(&event).unwrap(),
            r#"{"Type":"service","Action":"update","Actor":{"ID":"x1","Attributes":{"name":"web"}},"scope":"swarm","time":1700000000,"timeNano":1700000000123456789}"#
        );
    }
}
