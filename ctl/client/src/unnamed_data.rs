//! Shows the data that backups save although no label names it, with its sizes.

use std::collections::BTreeMap;

use futures::future::join_all;
use proto::control::ListBackupsRequest;
use proto::daemon::{SaveResult, SaveVolumesRequest};
use types::backup::SavedPath;
use types::service::labels::{BACKUP, UNSAVED};

use crate::connection::connect::Connection;
use crate::error::Error;
use crate::output::{self, human};

/// Prints a line for each volume and path, and how to leave one out.
#[boxed::local_future]
pub async fn print(connection: &Connection) -> Result<(), Error> {
    let list = connection.control().list_backups(ListBackupsRequest { with_unnamed: true }).await?;
    let mut by_node: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for data in list.unnamed {
        by_node.entry((data.hostname, data.node_id)).or_default().push(data.name);
    }
    let measure = async |node: &str, names: Vec<String>| {
        let request = SaveVolumesRequest { names, dry_run: true, ..SaveVolumesRequest::default() };
        Ok::<_, Error>(connection.on_node(node).volumes()?.save(request).await?.volumes)
    };
    let answers = join_all(by_node.iter().map(|((_, id), names)| measure(id, names.clone()))).await;
    for (((hostname, _), names), answer) in by_node.iter().zip(answers) {
        let results = answer.unwrap_or_else(|error| {
            let omission = Some(error.to_string());
            let unknown = SaveResult { omission, ..SaveResult::default() };
            names.iter().map(|name| SaveResult { name: name.clone(), ..unknown.clone() }).collect()
        });
        for SaveResult { name, size_bytes, omission, .. } in results {
            let size = match omission {
                Some(reason) => format!("its size is unknown: {reason}"),
                None if size_bytes > SavedPath::UNNAMED_BYTES_MAX => format!(
                    "{}, which waits for the label `{BACKUP}: every=1h,paths=on`",
                    human::size(size_bytes)
                ),
                None => human::size(size_bytes),
            };
            output::line(format!("  {name} on {hostname}: {size}"))?;
        }
    }
    let advice =
        format!("To leave out a mount, name its path in the container in the label {UNSAVED}.");
    Ok(output::line(advice)?)
}
