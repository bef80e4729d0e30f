//! `swarmctl token`: join tokens in addition to the two permanent ones of `swarmctl join-token`.

use std::time::Duration;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::membership::RoleFlag;
use ctl_client::output;
use ctl_client::output::format::{Column, Format, Row, print_list, row, shown};
use ctl_client::output::human;
use proto::control::{
    CreateJoinTokenRequest, GetClusterRequest, JoinTokenView, ListJoinTokensRequest,
    RemoveJoinTokenRequest,
};
use proto::objects::NodeRole;
use serde_json::Value;
use types::Timestamp;
use types::duration;

use crate::commands::swarm::join_instructions;

const COLUMNS: [Column; 5] = [
    shown("Name", "NAME"),
    shown("Role", "ROLE"),
    shown("Created", "CREATED"),
    shown("Expires", "EXPIRES"),
    shown("Uses", "USES"),
];

/// The subcommands of `swarmctl token`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Create(Create),
    Ls(Ls),
    Show(Show),
    Rm(Rm),
}

/// Create a join token with an optional expiry and usage limit
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl token create --role worker --expires 24h --uses 10
  swarmctl token create -q autoscaler --role worker --expires 720h > token
  swarmctl token create rack7 --role manager --uses 1
  swarmctl token create --node n3                Replace a node whose disk was lost")]
pub(crate) struct Create {
    /// Token name [default: a generated name]
    name: Option<String>,
    /// Role granted by the token
    #[arg(long, value_enum, default_value = "worker")]
    role: RoleFlag,
    /// Validity period [default: unlimited]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    expires: Option<Duration>,
    /// Maximum number of nodes that can join [default: unlimited]
    #[arg(long, value_name = "NUMBER")]
    uses: Option<u64>,
    /// Node that the joining machine replaces, with its labels, availability and role; valid once and
    /// for 24 hours unless --expires is given
    #[arg(long, conflicts_with_all = ["role", "uses"])]
    node: Option<String>,
    /// Only display the token
    #[arg(short, long)]
    quiet: bool,
}

impl Create {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let saturating_nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let role = types::NodeRole::from(self.role);
        // In the request, an empty text stands for a flag that is not given.
        let request = CreateJoinTokenRequest {
            name: self.name.unwrap_or_default(),
            role: NodeRole::from(role).into(),
            expires_in: self.expires.map(saturating_nanos),
            uses_max: self.uses,
            node: self.node.unwrap_or_default(),
        };
        let response = connection.control().create_join_token(request).await?;
        let view = response.token.unwrap_or_default();
        if !self.quiet {
            output::text(format!("Join token {} created.\n", view.name))?;
        }
        print_token(&connection, &view, self.quiet).await
    }
}

async fn print_token(
    connection: &Connection,
    view: &JoinTokenView,
    quiet: bool,
) -> Result<(), Error> {
    if quiet {
        return Ok(output::line(&view.token)?);
    }
    let response = connection.control().get_cluster(GetClusterRequest {}).await?;
    let managers = response.cluster.unwrap_or_default().managers;
    let manager_addr = managers.into_iter().next().unwrap_or_default();
    let replaces_node = !view.node_id.is_empty();
    if replaces_node {
        return Ok(output::text(format!(
            "To replace node {}, run the following command on the new machine:\n\n    \
             swarmctl join --token {} {manager_addr}\n",
            view.node_id, view.token
        ))?);
    }
    let role = types::NodeRole::from(view.role()).to_string();
    Ok(output::text(join_instructions(&role, &view.token, &manager_addr))?)
}

/// List additional join tokens
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl token ls
  swarmctl token ls --format '{{.Name}} {{.Uses}}'")]
pub(crate) struct Ls {
    /// Format output as table, json or a Go template such as {{.Name}} {{.Uses}}
    #[arg(long)]
    format: Option<Format>,
    /// Only display names
    #[arg(short, long)]
    quiet: bool,
}

impl Ls {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let tokens = list(&host.connect().await?).await?;
        let now = Timestamp::now();
        let rows = tokens.iter().map(|view| token_row(view, now)).collect();
        print_list(&COLUMNS, rows, self.format.as_ref(), self.quiet)
    }
}

fn token_row(view: &JoinTokenView, now: Timestamp) -> Row {
    // A token that is still valid has an empty `invalid_reason`.
    let expires = match (view.invalid_reason.as_str(), view.expires_at.map(Timestamp)) {
        ("", Some(at)) => format!("in {}", human::duration(at.since(now))),
        ("", None) => "never".to_owned(),
        (invalid_reason, _) => invalid_reason.to_owned(),
    };
    let uses =
        view.uses_max.map_or("unlimited".to_owned(), |max| format!("{} of {max}", view.uses));
    let values = [
        view.name.clone(),
        types::NodeRole::from(view.role()).to_string(),
        human::ago(now, Timestamp(view.created_at)),
        expires,
        uses,
    ];
    row(&COLUMNS, values.map(Value::from))
}

async fn list(connection: &Connection) -> Result<Vec<JoinTokenView>, Error> {
    Ok(connection.control().list_join_tokens(ListJoinTokensRequest {}).await?.tokens)
}

/// Display a join token
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl token show rack7
  swarmctl token show -q rack7 > token")]
pub(crate) struct Show {
    /// Token name
    name: String,
    /// Only display the token
    #[arg(short, long)]
    quiet: bool,
}

impl Show {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let tokens = list(&connection).await?;
        let view = tokens
            .into_iter()
            .find(|view| view.name == self.name)
            .ok_or_else(|| Error::Failed(format!("join token {} not found", self.name)))?;
        // The manager redacts the token for callers whose role may not read it.
        if view.token.is_empty() {
            let problem = "permission denied: join tokens require the operator role";
            return Err(Error::Failed(problem.to_owned()));
        }
        print_token(&connection, &view, self.quiet).await
    }
}

/// Revoke join tokens; nodes that joined with them stay in the swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl token rm rack7")]
pub(crate) struct Rm {
    /// Token name
    #[arg(required = true, value_name = "TOKEN")]
    names: Vec<String>,
}

impl Rm {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let control = host.connect().await?.control();
        output::each(self.names, async |name| {
            control.remove_join_token(RemoveJoinTokenRequest { name }).await
        })
        .await
    }
}
