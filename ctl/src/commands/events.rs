//! `swarmctl events`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Format, json, objects};
use ctl_client::service_logs::fixed_width;
use itertools::Itertools as _;
use proto::convert::decode_event;
use proto::events::WatchRequest;
use serde_json::Value;
use types::filter::Filter;
use types::{Event, EventFilter, EventIndex, EventKind, Timestamp, timestamp};

/// Show events of the swarm and its nodes as they happen
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl events
  swarmctl events --since 1h --until 0s --filter service=web
  swarmctl events --filter type=container --filter event=die --filter node=n3
  swarmctl events --filter type=audit --since 24h --format json

On a manager, the list contains the events of all nodes, and is the same on every manager. Other
machines show their own containers, images, volumes and networks. A terminal shows a sentence for
each event, and a pipe receives Docker's format with all attributes.")]
pub(crate) struct Events {
    /// Filter output, such as type=service, event=update, node=NAME or label=NAME=VALUE
    #[arg(short, long = "filter", value_name = "KEY=VALUE")]
    filters: Vec<Filter>,
    /// Format output as json or a Go template such as {{.Action}}
    #[arg(long)]
    format: Option<Format>,
    /// Show all events created since a timestamp (2026-01-02T13:23:37Z) or relative time (42m)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Stream events until a timestamp or relative time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Continue after the event with this index, which --format '{{.Index}}' shows
    #[arg(long, value_name = "INDEX", conflicts_with = "since")]
    after: Option<EventIndex>,
}

impl Events {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filter = EventFilter::new(self.filters.clone())?;
        let filter_texts =
            self.filters.iter().map(|given| format!("{}={}", given.key, given.value));
        let now = Timestamp::now();
        let request = WatchRequest {
            filters: filter_texts.collect(),
            after: self.after.map_or_else(String::new, |after| after.to_string()),
            since: time_flag_nanos("since", self.since.as_deref(), now)?,
            until: time_flag_nanos("until", self.until.as_deref(), now)?,
        };
        let client = host.connect().await?.events();
        let mut batches = if filter.requests(EventKind::Audit) {
            client.watch_audit(request).await?
        } else {
            client.watch(request).await?
        };
        let mut last_index = self.after;
        while let Some(batch) = batches.message().await? {
            if batch.missed > 0 {
                let missed = batch.missed;
                output::note(format!("warning: missed {missed} events: the output is too slow"));
            }
            let mut text = String::new();
            for event in batch.events {
                let event = decode_event(&event)?;
                last_index = Some(event.index);
                text.push_str(&self.describe(&event)?);
            }
            output::write(&text)?;
        }
        if self.until.is_some() {
            return Ok(());
        }
        // Without `--until`, the stream is endless, so its end is an error.
        let problem = "the manager has stopped".to_owned();
        Err(Error::Failed(match last_index {
            Some(last_index) => format!("{problem}: continue with --after {last_index}"),
            None => problem,
        }))
    }

    /// The text for an event: that of `--format`, a sentence for a terminal, or else Docker's line.
    fn describe(&self, event: &Event) -> Result<String, Error> {
        match (&self.format, output::terminal_width()) {
            (Some(format), _) => objects(&[document(event)], Some(format)),
            (None, Some(width)) => Ok(output::wrap(&sentence_line(event), width)),
            (None, None) => Ok(event_line(event) + "\n"),
        }
    }
}

/// The event in the format of Docker's API, with its index and node.
fn document(event: &Event) -> Value {
    let mut document = json(event);
    if let Value::Object(fields) = &mut document {
        fields.insert("Index".to_owned(), event.index.to_string().into());
        let node = event.node.map(|node| node.to_string());
        fields.insert("Node".to_owned(), node.unwrap_or_default().into());
        // Templates written for Docker also use `.ID` and `.Status`.
        for (name, value) in [("ID", &event.id), ("Status", &event.action)] {
            fields.insert(name.to_owned(), value.as_str().into());
        }
    }
    document
}

fn sentence_line(event: &Event) -> String {
    let time = Timestamp::from_secs(event.time.since(Timestamp::default()).as_secs());
    let (_weight, sentence) = report::events::sentence(event);
    let place = match event.attribute("node.name") {
        "" => String::new(),
        node => format!(" (on {node})"),
    };
    types::escape::value(&format!("{time} {sentence}{place}")).into_owned()
}

/// `TIME TYPE ACTION ID (NAME=VALUE, …)`, as in Docker. Texts from containers are escaped.
fn event_line(event: &Event) -> String {
    let time = fixed_width(event.time);
    let Event { kind, action, id, .. } = event;
    let attributes =
        event.attributes.iter().map(|(name, value)| format!("{name}={value}")).join(", ");
    let space = if id.is_empty() { "" } else { " " };
    let line = format!("{time} {kind} {action}{space}{id} ({attributes})");
    types::escape::value(&line).into_owned()
}

/// Converts `--since` or `--until` to Unix nanoseconds. In the request, 0 means an absent flag, so
/// the epoch itself becomes 1.
fn time_flag_nanos(flag: &str, text: Option<&str>, now: Timestamp) -> Result<u64, Error> {
    let Some(text) = text else { return Ok(0) };
    let Timestamp(nanos) = timestamp::point(text, now).map_err(|problem| {
        Error::Usage(format!("invalid value {text:?} for --{flag}: {problem}"))
    })?;
    Ok(nanos.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_and_templates_follow_docker() {
        let event = Event::local(
            Timestamp(1_700_000_000_120_000_000),
            EventKind::Container,
            "exec_start: echo \x1b[2J",
            "5a",
        )
        .with("name", "web\n")
        .with("image", "nginx:1");
        assert_eq!(
            event_line(&event),
            "2023-11-14T22:13:20.120000000Z container exec_start: echo \\u001b[2J 5a (image=nginx:1, \
             name=web\\n)"
        );
        let format: Format =
            "{{.Type}} {{.Actor.Attributes.image}} {{.Index}} {{.ID}}".parse().unwrap();
        let text = objects(&[document(&event)], Some(&format)).unwrap();
        assert_eq!(text, "container nginx:1 0.0 5a\n");
    }
}
