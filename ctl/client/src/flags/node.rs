//! `--node` and `--all-nodes` of commands for containers, images, volumes and disk space.

mod scope;

use std::time::Duration;

use clap::Args;
use futures::StreamExt as _;
use types::Node;

use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::output::format::{Column, Row, shown};
use crate::output::{self, natural};

/// Maximum number of nodes that are queried at the same time.
const CONCURRENT_NODES_MAX: usize = 32;
/// Time limit for each node of a list.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for each node that must add up the sizes of files.
const SIZES_TIMEOUT: Duration = Duration::from_secs(120);
pub const NODE_COLUMN: Column = shown("Node", "NODE");

/// The flag of commands that manage one node.
#[derive(Args, Debug, Default)]
pub struct NodeFlag {
    /// Use this node of the swarm instead of the local one
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

impl NodeFlag {
    pub fn key(&self) -> Option<&str> {
        self.node.as_deref()
    }

    pub async fn connect(&self, host: &Host) -> Result<Connection, Error> {
        host.with_node(self.key()).connect().await
    }
}

/// The flags of commands that list the objects of one node or of all nodes.
#[derive(Args, Debug, Default)]
pub struct NodesFlags {
    #[command(flatten)]
    pub single: NodeFlag,
    /// List the objects of all nodes of the swarm
    #[arg(long, conflicts_with = "node")]
    pub all_nodes: bool,
}

/// Whether nodes add up the sizes of files for a list, which takes longer.
#[derive(Clone, Copy, Debug)]
pub enum Sizes {
    Omitted,
    Computed,
}

impl Sizes {
    pub fn computed_if(is_needed: bool) -> Self {
        if is_needed { Self::Computed } else { Self::Omitted }
    }
}

impl NodesFlags {
    /// Reads the rows of each selected node, and prints them. If some nodes fail, it prints the
    /// rows of the others and then returns the errors.
    pub async fn list(
        &self,
        host: &Host,
        mut columns: Vec<Column>,
        sizes: Sizes,
        read: impl AsyncFn(&Connection) -> Result<Vec<Row>, Error>,
        print: impl FnOnce(&[Column], Vec<Row>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let connection = self.single.connect(host).await?;
        if !self.all_nodes {
            let list = async { print(&columns, Box::pin(read(&connection)).await?) };
            if connection.node().is_some() {
                return list.await;
            }
            let (printed, note) = tokio::join!(list, Box::pin(scope::note(&connection)));
            return printed.map(|()| note.into_iter().for_each(output::note));
        }
        let all_nodes = nodes(&connection).await?;
        let read_node = async |_: &Node, connection: &Connection| read(connection).await;
        let (rows, errors) = read_nodes(&connection, &all_nodes, sizes, read_node).await;
        columns.insert(0, NODE_COLUMN);
        print(&columns, rows)?;
        Error::join(errors)
    }
}

/// Reads the rows of these nodes, and adds [`NODE_COLUMN`]. Each node that fails has an error.
pub async fn read_nodes(
    connection: &Connection,
    nodes: &[Node],
    sizes: Sizes,
    read: impl AsyncFn(&Node, &Connection) -> Result<Vec<Row>, Error>,
) -> (Vec<Row>, Vec<Error>) {
    let limit = match sizes {
        Sizes::Omitted => RESPONSE_TIMEOUT,
        Sizes::Computed => SIZES_TIMEOUT,
    };
    let reads = nodes.iter().map(async |node| {
        let node_connection = connection.on_node(node.id.as_str());
        let rows = with_timeout(limit, Box::pin(read(node, &node_connection))).await;
        (node.hostname(), rows)
    });
    let results = futures::stream::iter(reads).buffer_unordered(CONCURRENT_NODES_MAX);
    combine(results.collect().await)
}

/// Limits the wait for rows: a node can accept a request and then hang, for example on its disk.
async fn with_timeout(
    limit: Duration,
    rows: impl Future<Output = Result<Vec<Row>, Error>>,
) -> Result<Vec<Row>, Error> {
    tokio::time::timeout(limit, rows).await.unwrap_or_else(|_| {
        Err(Error::Failed(format!(
            "it did not respond within {} s: wait longer with --node",
            limit.as_secs()
        )))
    })
}

pub async fn nodes(connection: &Connection) -> Result<Vec<Node>, Error> {
    Ok(connection.list_nodes().await?.into_iter().map(|view| view.node).collect())
}

/// The rows of all nodes in the order of their hostnames, and an error for each missing node.
fn combine(mut results: Vec<(String, Result<Vec<Row>, Error>)>) -> (Vec<Row>, Vec<Error>) {
    results.sort_by(|(left, _), (right, _)| natural::order(left, right));
    let mut rows = vec![];
    let mut errors = vec![];
    for (hostname, result) in results {
        match result {
            Ok(node_rows) => {
                for mut row in node_rows {
                    row.insert(NODE_COLUMN.name.to_owned(), hostname.as_str().into());
                    // The keys of a JSON row are sorted, as in Docker.
                    row.sort_keys();
                    rows.push(row);
                }
            }
            Err(error) => errors.push(Error::Failed(format!("the list lacks {hostname}: {error}"))),
        }
    }
    (rows, errors)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::format::{list, row};

    #[tokio::test]
    async fn node_that_never_responds_is_an_error() {
        let rows = with_timeout(Duration::ZERO, std::future::pending()).await;
        assert!(rows.unwrap_err().to_string().contains("did not respond"));
    }

    #[test]
    fn missing_nodes_are_named_next_to_the_rows_of_the_others() {
        let one_row = |name: &str| Ok(vec![row(&[shown("Name", "NAME")], [name.into()])]);
        let down = Err(Error::Failed("node n3 is down".to_owned()));
        let results = [("n10", one_row("db")), ("n3", down), ("n2", one_row("web"))]
            .map(|(hostname, result)| (hostname.to_owned(), result));
        let (rows, errors) = combine(results.into());
        let columns = [shown("Node", "NODE"), shown("Name", "NAME")];
        let quiet = false;
        assert_eq!(
            list(&columns, rows, None, quiet).unwrap(),
            "NODE      NAME\nn2        web\nn10       db\n"
        );
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(errors, ["the list lacks n3: node n3 is down"]);
    }
}
