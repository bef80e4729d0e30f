//! The pages and their addresses.

use types::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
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
    Volumes,
    /// Secrets and configs.
    Contents,
    Events,
    Audit,
    Search,
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Tasks,
    Logs,
    History,
}

impl Page {
    pub(crate) fn parse(path: &str) -> Self {
        // Percent-decodes each segment with the query parser, as the value of an unnamed parameter.
        let decoded: Vec<_> = path
            .split_terminator('/')
            .map(|segment| parameter(&format!("={segment}"), ""))
            .collect();
        let segments: Vec<_> = decoded.iter().map(String::as_str).collect();
        let (segments, tab) = match segments[..] {
            [_, _, "logs"] => (&segments[..2], Tab::Logs),
            [_, _, "history"] => (&segments[..2], Tab::History),
            _ => (&segments[..], Tab::Tasks),
        };
        match *segments {
            [] => Self::Overview,
            ["stacks"] => Self::Stacks,
            ["stacks", name] => Self::Stack(name.to_owned(), tab),
            ["services"] => Self::Services,
            ["services", name] => Self::Service(name.to_owned(), tab),
            ["jobs"] => Self::Jobs,
            ["nodes"] => Self::Nodes,
            ["nodes", id] => id.parse().map_or(Self::Missing, Self::Node),
            ["containers"] => Self::Containers,
            ["containers", name] => Self::Container(name.to_owned()),
            ["routes"] => Self::Routes,
            ["volumes"] => Self::Volumes,
            ["secrets"] => Self::Contents,
            ["events"] => Self::Events,
            ["audit"] => Self::Audit,
            ["search"] => Self::Search,
            _ => Self::Missing,
        }
    }
}

/// The relative URL of an object. `kind` is the first path segment, such as `services`.
pub(crate) fn of(kind: &str, name: &str) -> String {
    format!("{kind}/{}", form_urlencoded::byte_serialize(name.as_bytes()).collect::<String>())
}

/// The decoded value of a parameter in a query. Empty if the parameter is missing.
pub(crate) fn parameter(query: &str, name: &str) -> String {
    let found = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name);
    found.map(|(_, value)| value.into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_label_names_a_stack() {
        // The name of a stack is the value of a label on its services, so it can be any text.
        for name in ["shop", "logs", "a/b?c#d", "a b+&=%ü"] {
            assert_eq!(Page::parse(&of("stacks", name)), Page::Stack(name.to_owned(), Tab::Tasks));
        }
    }
}
