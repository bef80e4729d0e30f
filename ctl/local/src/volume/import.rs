//! `swarmctl volume import`

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::output::progress::Progress;
use ctl_client::upload::Upload;
use ctl_client::{node_spec, output};
use proto::daemon::{ImportFromDockerRequest, ImportVolumeRequest, ImportVolumeResponse};
use types::Node;
use types::node::{Availability, NodeState};

/// Time limit for listing the nodes, to find other volumes with the same name.
const NODE_LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Create a volume from a tar archive, or from Docker's data
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume import db db.tar
  gunzip < uploads.tar.gz | swarmctl volume import --replace uploads -
  swarmctl volume import --node n1 --from-docker blog_db blog_db

A task that waits for a volume with this name then starts on this node.")]
pub struct Import {
    /// Volume name
    #[arg(value_name = "VOLUME")]
    name: String,
    /// Archive file, or - for standard input; with --from-docker, the source on the node
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace the files of an existing volume, which go to the trash
    #[arg(long)]
    replace: bool,
    /// Copy a volume of the node's dockerd, or a directory of the node, with its owners
    #[arg(long)]
    from_docker: bool,
}

impl Import {
    async fn copy_on_node(&self, connection: &Connection) -> Result<ImportVolumeResponse, Error> {
        let source = self.file.to_str().map(str::to_owned).ok_or_else(|| {
            Error::Usage(format!("the source {} is not valid UTF-8", self.file.display()))
        })?;
        let progress = Progress::default();
        progress.show(format!("copying to volume {}", self.name));
        let request =
            ImportFromDockerRequest { name: self.name.clone(), replace: self.replace, source };
        Ok(connection.volumes()?.import_from_docker(request).await?)
    }

    async fn send(
        &self,
        connection: &Connection,
        upload: Upload<ImportVolumeRequest>,
    ) -> Result<ImportVolumeResponse, Error> {
        let volumes = connection.volumes()?;
        let progress = Progress::default();
        let activity = format!("importing volume {}", self.name);
        let to_request = |chunk: Option<Bytes>| match chunk {
            // `Upload::run` passes `None` for the first request, which names the volume.
            None => ImportVolumeRequest {
                name: self.name.clone(),
                replace: self.replace,
                chunk: vec![],
            },
            Some(chunk) => {
                progress.count(&activity, chunk.len());
                ImportVolumeRequest { chunk: chunk.into(), ..ImportVolumeRequest::default() }
            }
        };
        upload.run(to_request, async |requests| volumes.import(requests).await).await
    }

    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let upload = if self.from_docker { None } else { Some(Upload::open(&self.file).await?) };
        let connection = host.connect().await?;
        let imported = match upload {
            Some(upload) => self.send(&connection, upload).await?,
            None => self.copy_on_node(&connection).await?,
        };
        super::trash::note_replaced(&self.name, &imported.replaced.unwrap_or_default().into());
        // An import also works on a worker, without a swarm and without a leader. The nodes cannot
        // be listed then, so a failure only skips the warning.
        let others = tokio::time::timeout(NODE_LIST_TIMEOUT, other_nodes(&connection)).await;
        if let Ok(Ok(others)) = others
            && let Some(warning) = other_copy_warning(&self.name, &others)
        {
            output::note(warning);
        }
        Ok(output::line(&self.name)?)
    }
}

/// All nodes but the one that has received the archive.
async fn other_nodes(connection: &Connection) -> Result<Vec<Node>, Error> {
    // The key `self` selects the node that receives the request.
    let own_id = node_spec::read(connection, connection.node().unwrap_or("self")).await?.id;
    let mut nodes = node::nodes(connection).await?;
    nodes.retain(|node| node.id != own_id);
    Ok(nodes)
}

/// A warning if another node has a volume with this name. The tasks there keep using that copy,
/// unless the node is down or drained: the import then replaces it.
fn other_copy_warning(name: &str, others: &[Node]) -> Option<String> {
    let holders = others.iter().filter(|node| {
        let mut volumes = node.description.iter().flat_map(|description| &description.volumes);
        volumes.any(|volume| volume.name == name && !volume.is_shared)
    });
    let yields = |node: &Node| {
        node.status.state == NodeState::Down || node.spec.availability == Availability::Drain
    };
    let holder = holders.min_by_key(|node| !yields(node))?;
    let hostname = holder.hostname();
    if yields(holder) {
        return Some(format!(
            "warning: a task that waits for volume {name} of node {hostname} now starts on this \
             import, without any later writes. That node then keeps its copy as {name}.moved-ID."
        ));
    }
    Some(format!(
        "warning: node {hostname} also has a volume {name}, and tasks there keep using it. To \
         restore that one, stop them and import with --node {hostname} --replace. If the node is \
         lost and its task still waits when it is down, repeat this import with --replace."
    ))
}

#[cfg(test)]
mod tests {
    use types::node::NodeVolume;

    use super::*;

    #[test]
    fn warning_tells_which_copy_the_tasks_use() {
        use Availability::{Active, Drain};
        for (name, state, availability, is_replaced) in [
            ("db", NodeState::Ready, Active, Some(false)),
            ("db", NodeState::Unknown, Active, Some(false)),
            ("db", NodeState::Ready, Drain, Some(true)),
            ("db", NodeState::Down, Active, Some(true)),
            ("other", NodeState::Ready, Active, None),
        ] {
            let mut node = types::testing::node(4);
            node.status.state = state;
            node.spec.availability = availability;
            node.description.as_mut().unwrap().volumes =
                vec![NodeVolume { name: name.to_owned(), ..NodeVolume::default() }];
            let warning = other_copy_warning("db", &[node]);
            let says = |part: &str| warning.as_ref().map(|text| text.contains(part));
            assert_eq!(says("db.moved-ID"), is_replaced, "{name} {state} {availability}");
            assert_eq!(says("--node n4 --replace"), is_replaced.map(|replaced| !replaced));
        }
    }
}
