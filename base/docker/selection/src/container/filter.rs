//! Filters for containers, as in Docker.

use regex_lite::Regex;
use types::filter::{Filter, Filters};
use types::network::{Protocol, PublishedPort};
use types::{NetworkId, Timestamp};

use super::Container;
use crate::{Error, invalid};

/// Keys of the filters. As in Docker, `isolation` only has an effect on Windows.
const KEYS: &[&str] = &[
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];

/// The filters with a fixed set of values.
const CHOICES: [(&str, &[&str]); 3] = [
    ("status", &["created", "running", "paused", "restarting", "exited", "removing", "dead"]),
    ("health", &["none", "starting", "healthy", "unhealthy"]),
    ("is-task", &["true", "false", "1", "0", "True", "False"]),
];

/// The containers that a user requests. Each key must match, with any one of its values; only
/// `label`, `before` and `since` must match with all values.
pub struct Selection<'a> {
    filters: Filters<'a>,
    /// The regular expressions of `name`, and below of `id`. An invalid one is `None`: no match.
    name_patterns: Vec<Option<Regex>>,
    id_patterns: Vec<Option<Regex>>,
    /// Whether containers that do not run are listed.
    shows_all: bool,
    count_max: Option<usize>,
}

impl<'a> Selection<'a> {
    /// Checks the filters. `all`, `count_max` or a `status` filter includes stopped containers.
    pub fn new(filters: &'a [Filter], all: bool, count_max: Option<usize>) -> Result<Self, Error> {
        let filters = Filters::new(filters, KEYS)?;
        for (key, choices) in CHOICES {
            if let Some(text) = filters.values(key).find(|text| !choices.contains(text)) {
                let problem = format!("it must be one of {}", choices.join(", "));
                return Err(invalid(key, text, &problem));
            }
        }
        if let Some(text) = filters.values("exited").find(|text| text.parse::<i32>().is_err()) {
            return Err(invalid("exited", text, "it must be an exit code"));
        }
        for key in ["expose", "publish"] {
            if let Some(text) = filters.values(key).find(|text| PortRange::parse(text).is_none()) {
                return Err(invalid(key, text, "it must be PORT[-PORT][/PROTOCOL]"));
            }
        }
        let patterns = |key| filters.values(key).map(|text| Regex::new(text).ok()).collect();
        Ok(Self {
            name_patterns: patterns("name"),
            id_patterns: patterns("id"),
            shows_all: all || count_max.is_some() || has_any(&filters, &["status"]),
            count_max,
            filters,
        })
    }

    /// Whether [`Self::apply`] needs stopped containers: to list them, or for `before` and `since`.
    pub fn needs_all(&self) -> bool {
        self.shows_all || has_any(&self.filters, &["before", "since"])
    }

    /// Whether [`Self::apply`] needs the IDs of networks and the targets of mounts.
    pub fn needs_details(&self) -> bool {
        has_any(&self.filters, &["network", "volume"])
    }

    /// Keeps the containers that match all filters, the newest first.
    pub fn apply(&self, containers: &mut Vec<Container>) -> Result<(), Error> {
        let creation_times = |key| -> Result<Vec<Timestamp>, Error> {
            self.filters.values(key).map(|value| creation_time(containers, value)).collect()
        };
        let before = creation_times("before")?;
        let since = creation_times("since")?;
        containers.retain(|container| {
            before.iter().all(|time| container.created < *time)
                && since.iter().all(|time| container.created > *time)
                && (self.shows_all || container.state.is_running())
                && self.matches(container)
        });
        containers
            .sort_by(|one, other| other.created.cmp(&one.created).then(one.name.cmp(&other.name)));
        containers.truncate(self.count_max.unwrap_or(usize::MAX));
        Ok(())
    }

    fn matches(&self, container: &Container) -> bool {
        let filters = &self.filters;
        let any_pattern_matches = |patterns: &[Option<Regex>], texts: &[&str]| {
            let is_match = |pattern: &Regex| texts.iter().any(|text| pattern.is_match(text));
            patterns.is_empty() || patterns.iter().flatten().any(is_match)
        };
        let health = if container.health.is_empty() { "none" } else { container.health.as_str() };
        // Docker's names start with a slash.
        let name_with_slash = format!("/{}", container.name);
        any_pattern_matches(&self.name_patterns, &[&container.name, &name_with_slash])
            && any_pattern_matches(&self.id_patterns, &[&container.id])
            && filters.any("ancestor", |value| has_ancestor(container, value))
            && filters.any("exited", |value| exit_code(container) == value.parse().ok())
            && filters.any("health", |value| value == health)
            && filters.any("status", |value| value == container.state.name())
            && filters.flag("is-task", container.is_task)
            && filters.labels("label", &container.labels)
            && filters.any("network", |value| has_network(container, value))
            && filters.any("volume", |value| has_mount(container, value))
            && filters.any("expose", |value| has_port(container, value, |port| port.target_port))
            && filters
                .any("publish", |value| has_port(container, value, |port| port.published_port))
    }
}

fn has_any(filters: &Filters<'_>, keys: &[&str]) -> bool {
    keys.iter().any(|key| filters.values(key).next().is_some())
}

/// `None` for a container that has never ended.
fn exit_code(container: &Container) -> Option<i32> {
    container.finished.is_set().then_some(container.exit_code)
}

/// Whether the container has an image with this name or ID, or one that was committed from it.
fn has_ancestor(container: &Container, value: &str) -> bool {
    let normalized = |image: &str| {
        let image = image.parse::<types::image::Reference>().ok()?;
        Some(image.with_default_tag().to_string())
    };
    let without_algorithm = |text: &str| text.trim_start_matches("sha256:").to_owned();
    let has_name =
        |image: &String| normalized(value).is_some_and(|name| normalized(image) == Some(name));
    // An empty value would be a prefix of every ID.
    let has_id = |image: &String| {
        !value.is_empty()
            && image.starts_with("sha256:")
            && without_algorithm(image).starts_with(&without_algorithm(value))
    };
    let own = [&container.image, &container.image_id].into_iter();
    let mut images = own.chain(&container.ancestors);
    images.any(|image| has_name(image) || has_id(image))
}

/// Whether the container is on the network with this name, ID or start of an ID.
fn has_network(container: &Container, value: &str) -> bool {
    let mut names_and_ids = container.networks.iter().chain(&container.network_keys);
    let mut ids = container.network_keys.iter().filter(|key| key.parse::<NetworkId>().is_ok());
    names_and_ids.any(|key| key == value)
        || (!value.is_empty() && ids.any(|id| id.starts_with(value)))
}

fn has_mount(container: &Container, value: &str) -> bool {
    let mut keys = container.mounts.iter().chain(&container.mount_targets);
    keys.any(|known| known == value)
}

/// Whether the `port_number` of one of the container's ports is in the range `value`.
fn has_port(container: &Container, value: &str, port_number: fn(&PublishedPort) -> u16) -> bool {
    let Some(range) = PortRange::parse(value) else { return false };
    container.ports.iter().any(|port| {
        range.protocol == port.protocol
            && (range.first..=range.last).contains(&u32::from(port_number(port)))
    })
}

/// A range in a filter, where numbers above the highest port are valid.
struct PortRange {
    first: u32,
    last: u32,
    protocol: Protocol,
}

impl PortRange {
    fn parse(text: &str) -> Option<Self> {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        Some(Self {
            first: first.parse().ok().filter(|port| *port > 0)?,
            last: last.parse().ok()?,
            protocol: match protocol {
                "tcp" => Protocol::Tcp,
                "udp" => Protocol::Udp,
                "sctp" => Protocol::Sctp,
                _ => return None,
            },
        })
    }
}

/// Creation time of a container, given by name, ID or ID prefix.
fn creation_time(containers: &[Container], value: &str) -> Result<Timestamp, Error> {
    let by_name = containers.iter().find(|container| container.name == value);
    let found = by_name.or_else(|| containers.iter().find(|other| other.id.starts_with(value)));
    found.map(|container| container.created).ok_or_else(|| Error::NoContainer(value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::State;

    fn containers() -> Vec<Container> {
        let port =
            PublishedPort { target_port: 80, published_port: 8080, ..PublishedPort::default() };
        let web = Container {
            id: "a".repeat(64),
            name: "web".to_owned(),
            image: "nginx".to_owned(),
            image_id: format!("sha256:{}", "1".repeat(64)),
            created: Timestamp(1),
            state: State::Running,
            health: "healthy".to_owned(),
            ports: vec![port],
            networks: vec!["front".to_owned()],
            network_keys: vec!["front".to_owned(), "n".repeat(25)],
            labels: [("tier".to_owned(), "front".to_owned())].into(),
            ..Container::default()
        };
        let webdb = Container {
            id: "b".repeat(64),
            name: "webdb".to_owned(),
            image: "postgres:18".to_owned(),
            created: Timestamp(2),
            finished: Timestamp(3),
            exit_code: 137,
            state: State::Exited,
            mounts: vec!["data".to_owned()],
            mount_targets: vec!["/srv".to_owned()],
            ..Container::default()
        };
        let task = Container {
            id: "c".repeat(64),
            name: "api.1.x".to_owned(),
            created: Timestamp(3),
            is_task: true,
            state: State::Running,
            ..Container::default()
        };
        vec![web, webdb, task]
    }

    #[test]
    fn containers_are_selected_as_in_docker() {
        // `Ok` has the first letter of each selected container's ID; `Err` a part of the message.
        for (texts, expected) in [
            ("name=web", Ok("ab")),
            ("name=^/web$", Ok("a")),
            ("name=^web$", Ok("a")),
            ("name=web name=api", Ok("abc")),
            ("id=bbb", Ok("b")),
            ("ancestor=nginx:latest", Ok("a")),
            ("ancestor=111", Ok("a")),
            ("ancestor=postgres", Ok("")),
            ("status=exited", Ok("b")),
            ("exited=137", Ok("b")),
            ("exited=0", Ok("")),
            ("health=none", Ok("bc")),
            ("is-task=false", Ok("ab")),
            ("label=tier=front", Ok("a")),
            ("network=front", Ok("a")),
            ("network=fro", Ok("")),
            ("network=nnnnnnnnnnnn", Ok("a")),
            ("volume=data", Ok("b")),
            ("volume=/srv", Ok("b")),
            ("publish=8080", Ok("a")),
            ("publish=80", Ok("")),
            ("expose=80-90/tcp", Ok("a")),
            ("expose=80/udp", Ok("")),
            ("before=webdb", Ok("a")),
            ("since=aaa", Ok("bc")),
            ("since=x", Err("No such container: x")),
            ("status=up", Err("it must be one of created")),
            ("exited=x", Err("it must be an exit code")),
            ("publish=x", Err("it must be PORT")),
            ("name=(", Ok("")),
        ] {
            let filters = crate::parse_filters(texts);
            let includes_stopped = true;
            let mut all = containers();
            let selected = Selection::new(&filters, includes_stopped, None)
                .and_then(|selection| selection.apply(&mut all));
            // The result has the newest container first, and the table the oldest.
            let ids: String = all.iter().rev().map(|container| &container.id[..1]).collect();
            match (selected, expected) {
                (Ok(()), Ok(expected)) => assert_eq!(ids, expected, "{texts}"),
                (Err(error), Err(words)) => {
                    assert!(error.to_string().contains(words), "{texts}: {error}");
                }
                (selected, _) => panic!("{texts}: {selected:?}"),
            }
        }
    }
}
