//! `swarmctl plugin ls`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::filter::Filters;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::flags::node::{NodesFlags, Sizes};
use ctl_client::output::format::{Column, Row, hidden, row, shown};
use docker_wire::plugin::{FILTER_KEYS, Plugin};
use proto::daemon::ListPluginsRequest;
use types::id::short_id;

use crate::cells::abbreviate;

const COLUMNS: [Column; 6] = [
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("Description", "DESCRIPTION"),
    shown("Enabled", "ENABLED"),
    shown("Error", "ERROR"),
    hidden("PluginReference", "REFERENCE"),
];
/// Maximum number of characters of a description or an error, without `--no-trunc`.
const TEXT_LEN: usize = 45;

/// List plugins
#[derive(Args, Debug)]
#[command(mut_args(help("capability or enabled", "{{.Name}} {{.Enabled}}")))]
#[command(after_help = "Examples:
  swarmctl plugin ls
  swarmctl plugin ls --all-nodes --filter enabled=true

ERROR shows why an enabled plugin does not run.")]
pub struct Ls {
    #[command(flatten)]
    list: ListFlags,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    nodes: NodesFlags,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = Filters::new(&self.list.filters, FILTER_KEYS)?;
        let read = async |connection: &Connection| -> Result<Vec<Row>, Error> {
            let list = connection.plugins()?.list(ListPluginsRequest {}).await?;
            let mut rows = vec![];
            for json in list.plugins {
                let plugin: Plugin = serde_json::from_str(&json).map_err(|error| {
                    Error::Failed(format!("invalid plugin in the daemon's response: {error}"))
                })?;
                if plugin.matches(&filters) {
                    rows.push(self.plugin_row(plugin));
                }
            }
            Ok(rows)
        };
        let print = |columns: &[Column], rows| self.list.print(columns, rows);
        self.nodes.list(host, COLUMNS.into(), Sizes::Omitted, read, print).await
    }

    fn plugin_row(&self, plugin: Plugin) -> Row {
        let shorten = |text: String| if self.no_trunc { text } else { abbreviate(&text, TEXT_LEN) };
        let id = if self.no_trunc { plugin.id.as_str() } else { short_id(&plugin.id) };
        let values = [
            id.into(),
            plugin.name.into(),
            shorten(plugin.config.description).into(),
            plugin.enabled.into(),
            shorten(plugin.error).into(),
            plugin.plugin_reference.into(),
        ];
        row(&COLUMNS, values)
    }
}
