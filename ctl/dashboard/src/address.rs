//! The pages and their addresses.

use types::NodeId;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Page {
    Overview,
    Stacks,
    Stack(String, Tab),
    Services,
    Service(String, Tab),
    Jobs,
    Nodes,
    Node(NodeId),
    Containers,
    /// A container on the machine of the daemon.
    Container(String),
    Routes,
    /// The requests to a host.
    Route(String),
    Networks,
    Network(String),
    Images,
    Image(String),
    Volumes,
    /// Secrets and configs.
    Contents,
    Events,
    Audit,
    Search,
    NotFound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Tab {
    Tasks,
    Logs,
    Settings,
    History,
    Events,
}

impl Page {
    /// Parses a path without a leading slash, such as `services/web/logs`.
    pub(crate) fn parse(path: &str) -> Self {
        let decoded: Vec<_> = path.split_terminator('/').map(decode_segment).collect();
        let segments: Vec<_> = decoded.iter().map(String::as_str).collect();
        let (page_segments, tab) = match segments[..] {
            [_, _, "logs"] => (&segments[..2], Tab::Logs),
            ["services", _, "settings"] => (&segments[..2], Tab::Settings),
            ["stacks", _, "events"] => (&segments[..2], Tab::Events),
            [_, _, "history"] => (&segments[..2], Tab::History),
            _ => (&segments[..], Tab::Tasks),
        };
        match *page_segments {
            [] => Self::Overview,
            ["stacks"] => Self::Stacks,
            ["stacks", name] => Self::Stack(name.to_owned(), tab),
            ["services"] => Self::Services,
            ["services", name] => Self::Service(name.to_owned(), tab),
            ["jobs"] => Self::Jobs,
            ["nodes"] => Self::Nodes,
            ["nodes", id] => id.parse().map_or(Self::NotFound, Self::Node),
            ["containers"] => Self::Containers,
            ["containers", name] => Self::Container(name.to_owned()),
            ["routes"] => Self::Routes,
            ["routes", host] => Self::Route(host.to_owned()),
            ["networks"] => Self::Networks,
            ["networks", name] => Self::Network(name.to_owned()),
            ["images"] => Self::Images,
            ["images", name] => Self::Image(name.to_owned()),
            ["volumes"] => Self::Volumes,
            ["secrets"] => Self::Contents,
            ["events"] => Self::Events,
            ["audit"] => Self::Audit,
            ["search"] => Self::Search,
            _ => Self::NotFound,
        }
    }

    /// The page whose charts this one shows: all tabs of an object share them.
    pub(crate) fn subject(&self) -> Self {
        match self {
            Self::Stack(name, _) => Self::Stack(name.clone(), Tab::Tasks),
            Self::Service(name, _) => Self::Service(name.clone(), Tab::Tasks),
            page => page.clone(),
        }
    }
}

/// Percent-decodes a path segment with the query parser, as the value of an unnamed parameter.
pub(crate) fn decode_segment(segment: &str) -> String {
    parameter(&format!("={segment}"), "")
}

/// The relative URL of an object. `kind` is a first segment that [`Page::parse`] knows.
pub(crate) fn object_url(kind: &str, name: &str) -> String {
    format!("{kind}/{}", form_urlencoded::byte_serialize(name.as_bytes()).collect::<String>())
}

/// The decoded value of a parameter in a query. A missing one is empty, like a blank form field.
pub(crate) fn parameter(query: &str, name: &str) -> String {
    let found = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name);
    found.map(|(_, value)| value.into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_stack_name_survives_its_url() {
        // The name of a stack is the value of a label on its services, so it can be any text.
        for name in ["shop", "logs", "a/b?c#d", "a b+&=%ü"] {
            let url = object_url("stacks", name);
            assert_eq!(Page::parse(&url), Page::Stack(name.to_owned(), Tab::Tasks));
        }
    }
}
