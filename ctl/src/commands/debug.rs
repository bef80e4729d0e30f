//! `swarmctl debug`: details of the daemon, in topics such as Raft, to find the cause of a problem.

mod bundle;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Format, print_objects};
use ctl_client::output::table::table;
use proto::daemon::{GetDebugInfoRequest, GetDebugInfoResponse, SetLogFilterRequest};
use serde_json::Value;
use types::escape;

/// The subcommands of `swarmctl debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Display the Raft group as this manager sees it
    #[command(after_help = "Examples:
  swarmctl debug raft
  swarmctl debug raft --format '{{.State}} {{.Term}}'")]
    Raft(TopicOptions),
    /// Display the loops of the leader, with their errors and restarts
    #[command(after_help = "Examples:
  swarmctl debug loops
  swarmctl debug loops --format json")]
    Loops(TopicOptions),
    /// Display the number of stored objects
    #[command(after_help = "Examples:
  swarmctl debug store
  swarmctl debug store --format '{{.Tasks}}'")]
    Store(TopicOptions),
    /// Display repairs of this node's networks, and free addresses
    #[command(after_help = "Examples:
  swarmctl debug network
  swarmctl debug network --format '{{.FailedChanges}}'

`swarmctl network verify` checks the networks of all nodes.")]
    Network(TopicOptions),
    Log(Log),
    Bundle(bundle::Bundle),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Raft(options) => options.run(host, "Raft").await,
            Self::Loops(options) => options.run(host, "Loops").await,
            Self::Store(options) => options.run(host, "Store").await,
            Self::Network(options) => options.run(host, "Network").await,
            Self::Log(command) => command.run(host).await,
            Self::Bundle(command) => command.run(host).await,
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct TopicOptions {
    /// Format output as json or a Go template
    #[arg(short, long)]
    format: Option<Format>,
}

impl TopicOptions {
    async fn run(self, host: &Host, json_key: &str) -> Result<(), Error> {
        let (mut topics, _response) = fetch(&host.connect().await?).await?;
        let topic = topics[json_key].take();
        if topic.is_null() {
            let problem = "this node is not a manager: run the command on a manager";
            return Err(Error::Failed(problem.to_owned()));
        }
        match &self.format {
            None => Ok(output::write(&format_topic(&topic))?),
            Some(format) => print_objects(&[topic], Some(format)),
        }
    }
}

/// Requests the debug information of the local daemon. Returns the parsed JSON, which has one key
/// per topic, and the complete response.
async fn fetch(connection: &Connection) -> Result<(Value, GetDebugInfoResponse), Error> {
    let daemon = connection.daemon()?;
    let info = daemon.get_debug_info(GetDebugInfoRequest {}).await?;
    let topics = serde_json::from_str(&info.json)
        .map_err(|error| Error::Failed(format!("invalid response: {error}")))?;
    Ok((topics, info))
}

/// Display or change the log filter of the daemon until it restarts
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl debug log                       Display the filter
  swarmctl debug log debug                 Log everything
  swarmctl debug log info,swarm_raft=debug
  swarmctl debug log info                  Restore the default")]
pub(crate) struct Log {
    /// LEVEL or TARGET=LEVEL,...
    filter: Option<String>,
}

impl Log {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        match self.filter {
            None => {
                let (_, info) = fetch(&connection).await?;
                Ok(output::line(info.log_filter)?)
            }
            Some(filter) => {
                let daemon = connection.daemon()?;
                daemon.set_log_filter(SetLogFilterRequest { filter }).await?;
                Ok(())
            }
        }
    }
}

/// Formats the scalar fields of a topic as lines, followed by its arrays as tables.
fn format_topic(topic: &Value) -> String {
    let fields = || topic.as_object().into_iter().flatten();
    let mut page = String::new();
    for (name, value) in fields().filter(|(_, value)| !value.is_array()) {
        output::push_line(&mut page, format!("{}: {}", split_camel_case(name), cell(value)));
    }
    for items in fields().filter_map(|(_, value)| value.as_array()) {
        let Some(Value::Object(first_row)) = items.first() else { continue };
        let header = first_row.keys().map(|name| split_camel_case(name).to_uppercase()).collect();
        let cells = |row: &Value| -> Vec<String> {
            row.as_object().into_iter().flatten().map(|(_, value)| cell(value)).collect()
        };
        let rows: Vec<Vec<String>> =
            std::iter::once(header).chain(items.iter().map(cells)).collect();
        page.push('\n');
        page += &table(&rows);
    }
    page
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => escape::value(text).into_owned(),
        other => other.to_string(),
    }
}

/// Converts `LastApplied` to `Last applied`.
fn split_camel_case(name: &str) -> String {
    let mut words: String = name.chars().take(1).collect();
    for letter in name.chars().skip(1) {
        if letter.is_uppercase() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn scalars_are_lines_and_lists_are_escaped_tables() {
        let topic = json!({
            "Members": [{ "Address": "a\n", "IsLeader": true }, { "Address": "b", "IsLeader": null }],
            "Empty": [],
            "LastApplied": 7,
        });
        let expected = "\
Last applied: 7

ADDRESS   IS LEADER
a\\n       yes
b         -
";
        assert_eq!(format_topic(&topic), expected);
    }
}
