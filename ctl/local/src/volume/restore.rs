//! `swarmctl volume restore`

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::node_spec;
use ctl_client::output::{self, human};
use proto::control::ListTasksRequest;
use proto::daemon::RemoveVolumeRequest;
use tokio::time::Instant;
use types::volume::can_name;
use types::volume_trash::{Disposal, RestoreMode, TrashReason};
use types::{Task, TaskState};

use super::trash::{self, Found, NodeTrash, Trash};

/// The number of entries that the error for an ambiguous name lists.
const CHOICES_MAX: usize = 20;
const REPORT_WAIT_MAX: Duration = Duration::from_secs(30);
const REPORT_POLL: Duration = Duration::from_millis(100);

/// Bring volumes back from the trash, each on its node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume restore wiki_data
  swarmctl volume restore --replace 77b0d4aa51c3
  swarmctl volume restore --as shop_old 3f9a1c2e08d7

`swarmctl volume trash` lists the entries. Before you replace a volume, scale its services to 0.")]
pub struct Restore {
    /// Volume name, or the ID of an entry
    #[arg(required = true, value_name = "NAME_OR_ID")]
    keys: Vec<String>,
    /// Replace the files of an existing volume, which go to the trash
    #[arg(long)]
    replace: bool,
    /// Use this name, and leave the present volume alone
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
}

impl Restore {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        if self.new_name.is_some() && self.keys.len() > 1 {
            return Err(Error::Usage("--as names one volume: restore one entry".to_owned()));
        }
        let connection = host.connect().await?;
        let trash = trash::list(&connection).await?;
        let select = |key: &String| only(&trash, key, &matches(&trash, key));
        let selected = self.keys.iter().map(select).collect::<Result<Vec<_>, _>>()?;
        for node in &trash.unlisted {
            output::note(format_args!(
                "warning: node {} has not answered, and may have newer data",
                node.hostname
            ));
        }
        let mut errors = vec![];
        for found in selected {
            errors.extend(self.restore(&connection, &trash, found).await.err());
        }
        Error::join(errors)
    }

    async fn restore(
        &self,
        connection: &Connection,
        trash: &Trash,
        found: Found<'_>,
    ) -> Result<(), Error> {
        let Found { on, entry } = found;
        let new_name = self.new_name.as_deref();
        let name = new_name.unwrap_or(&entry.volume);
        if let Some(other) = successor(trash, found).filter(|_| name == entry.volume) {
            self.remove_successor(connection, found, other).await?;
        }
        let mode = if self.replace { RestoreMode::Replace } else { RestoreMode::Fail };
        let restored = match trash::restore(connection, on.node, &entry.id, mode, new_name).await {
            Err(error) if error.reason() == Some(proto::Reason::VolumeInUse) => {
                let advice = "Then repeat this command with --replace. To restore the data beside \
                              the present volume, use --as NAME.";
                return Err(Error::Several(vec![error, Error::Advice(advice.to_owned())]));
            }
            restored => restored?,
        };
        output::line(&restored.volume)?;
        trash::note_replaced(name, &restored.replaced);
        if on.node.is_some() {
            output::note(format_args!("Volume {name} is on node {}.", on.hostname));
        }
        if restored.is_unreported {
            output::note(format_args!(
                "warning: the managers do not know volume {name} yet: deploy once `swarmctl node \
                 ls` shows its node as ready"
            ));
        }
        Ok(())
    }

    /// Tasks stay with the copy that they have, so it must go before the restored one counts.
    async fn remove_successor(
        &self,
        connection: &Connection,
        found: Found<'_>,
        other: &NodeTrash,
    ) -> Result<(), Error> {
        let name = &found.entry.volume;
        let hostname = &other.hostname;
        if !self.replace {
            return Err(Error::Failed(format!(
                "node {hostname} has a newer volume {name}, which its services would keep using: \
                 scale them to 0 and use --replace, or use --as NAME"
            )));
        }
        let request = RemoveVolumeRequest { name: name.clone(), force: false };
        match trash::on_node(connection, other.node).volumes()?.remove(request).await {
            Ok(removed) => {
                output::note(format_args!("Removed the newer volume {name} on node {hostname}."));
                match removed.disposal.unwrap_or_default().into() {
                    Disposal::InTrash(id) => output::note(format_args!(
                        "To get at its data, run `swarmctl volume restore --as NAME {id}`."
                    )),
                    other => trash::note_removed([(name.clone(), other.into())]),
                }
                until_removal_is_known(connection, other, name).await
            }
            Err(status) if status.code() == tonic::Code::PermissionDenied => {
                Err(Error::Failed(format!(
                    "node {hostname} has a newer volume {name}, which a deployer only removes with its \
                 stack: run `swarmctl stack rm --volumes`, restore the volumes, and deploy again"
                )))
            }
            Err(status) => Err(Error::from(status).about(&format!("node {hostname}"))),
        }
    }
}

/// Waits until a node has reported the removal of a volume, and the managers have deleted the tasks
/// that used it. Before that, they would start the next task there, on an empty volume.
async fn until_removal_is_known(
    connection: &Connection,
    node: &NodeTrash,
    name: &str,
) -> Result<(), Error> {
    let Some(id) = node.node else { return Ok(()) };
    let start = Instant::now();
    loop {
        let description = node_spec::read(connection, id.as_str()).await?.description;
        let mut volumes = description.iter().flat_map(|known| &known.volumes);
        let request = ListTasksRequest { nodes: vec![id.to_string()], ..Default::default() };
        let tasks = connection.control().list_tasks(request).await?.into_tasks()?;
        let is_former_user = |task: &Task| {
            let mut mounts = task.spec.container.mounts.iter();
            task.desired_state == TaskState::Remove
                && mounts.any(|mount| can_name(&mount.source, name))
        };
        if volumes.all(|volume| volume.name != name) && !tasks.iter().any(is_former_user) {
            return Ok(());
        }
        if start.elapsed() > REPORT_WAIT_MAX {
            return Err(Error::Failed(format!(
                "node {} has not reported that removal, so nothing was restored: repeat the \
                 command once `swarmctl node ls` shows it as ready",
                node.hostname
            )));
        }
        tokio::time::sleep(REPORT_POLL).await;
    }
}

/// The entries with this complete ID, else with this volume, else with this start of an ID.
fn matches<'a>(trash: &'a Trash, key: &str) -> Vec<Found<'a>> {
    let by_id = trash.with_id(key);
    let mut by_name: Vec<_> = trash.entries().filter(|found| found.entry.volume == key).collect();
    // The name of a removed volume means its last data, and not a copy from before a deployment.
    if by_name.iter().any(|found| found.entry.reason == TrashReason::Removed) {
        by_name.retain(|found| found.entry.reason != TrashReason::Saved);
    }
    let is_id = by_name.is_empty() || by_id.iter().any(|found| found.entry.id == key);
    if is_id { by_id } else { by_name }
}

/// Fails unless a key has selected exactly one entry.
pub(super) fn only<'a>(trash: &Trash, key: &str, found: &[Found<'a>]) -> Result<Found<'a>, Error> {
    match found {
        [only] => Ok(*only),
        [] => {
            let problem =
                format!("the trash has no entry {key:?}: `swarmctl volume trash` lists the IDs");
            Err(Error::Several([Error::Failed(problem)].into_iter().chain(trash.gaps()).collect()))
        }
        several => {
            let mut newest = several.to_vec();
            newest.sort_by_key(|found| found.entry.age);
            let describe = |Found { on, entry }: &Found<'_>| {
                let reason = entry.describe_reason();
                let age = human::duration(entry.age).to_lowercase();
                let size = human::size(entry.size_bytes);
                let line =
                    format!("  {}  {size} on {}, {reason}, {age} ago", entry.id, on.hostname);
                types::escape::value(&line).into_owned()
            };
            let lines: Vec<String> = newest.iter().take(CHOICES_MAX).map(describe).collect();
            let problem =
                format!("{key:?} matches {} entries: use one of their IDs", several.len());
            Err(Error::Several(vec![Error::Failed(problem), Error::Advice(lines.join("\n"))]))
        }
    }
}

/// Fails if a restore of this entry on its own node would leave its services with another copy.
pub fn check_no_successor(trash: &Trash, id: &str) -> Result<(), Error> {
    let found = only(trash, id, &trash.with_id(id))?;
    successor(trash, found).map_or(Ok(()), |other| {
        Err(Error::Failed(format!(
            "the services of volume {} use that of node {}: scale them to 0, and run `swarmctl \
             volume restore --replace {id}`",
            found.entry.volume, other.hostname
        )))
    })
}

/// The other node whose volume the services of the entry's stack use now, as after a new deployment
/// or a move. If several nodes have the volume, they belong to several replicas.
fn successor<'a>(trash: &'a Trash, Found { on, entry }: Found<'_>) -> Option<&'a NodeTrash> {
    let mut copies = trash.nodes.iter().filter_map(|node| {
        Some((node, node.volumes.iter().find(|volume| volume.name == entry.volume)?))
    });
    let (node, copy) = copies.next()?;
    let is_successor = copies.next().is_none()
        && node.node != on.node
        && entry.stack.is_some()
        && copy.stack == entry.stack
        && copy.is_owned;
    is_successor.then_some(node)
}

#[cfg(test)]
mod tests {
    use types::Timestamp;
    use types::volume_trash::{PresentVolume, TrashEntry};

    use super::*;

    fn node(number: u8, entries: &[(&str, &str)]) -> NodeTrash {
        let to_entry = |(id, volume): &(&str, &str)| TrashEntry {
            id: (*id).to_owned(),
            volume: (*volume).to_owned(),
            stack: Some("shop".to_owned()),
            created_at: Timestamp(100),
            ..TrashEntry::default()
        };
        NodeTrash {
            node: Some(types::testing::node(number.into()).id),
            hostname: format!("n{number}"),
            entries: entries.iter().map(to_entry).collect(),
            volumes: vec![],
        }
    }

    #[test]
    fn key_selects_by_id_then_by_name_then_by_a_long_start_of_an_id() {
        let nodes =
            vec![node(1, &[("db01aa", "web"), ("cafe01", "cafe")]), node(2, &[("cafe02", "web")])];
        let trash = Trash { nodes, unlisted: vec![] };
        for (key, expected) in [
            ("db01aa", Some("db01aa")),
            ("db01", Some("db01aa")),
            ("cafe", Some("cafe01")),
            ("db", None),
            ("", None),
            ("cafe0", None),
            ("web", None),
        ] {
            let found = only(&trash, key, &matches(&trash, key)).ok();
            assert_eq!(found.map(|found| found.entry.id.as_str()), expected, "{key}");
        }
        let error = only(&trash, "web", &matches(&trash, "web")).unwrap_err().to_string();
        assert!(error.contains("db01aa") && error.contains("cafe02"), "{error}");
        assert!(trash.with_id("db").is_empty(), "`--empty db` would delete the data of web");
    }

    #[test]
    fn name_of_a_removed_volume_skips_its_saved_copies() {
        use TrashReason::{Removed, ReplacedByRollback, Saved};
        for (reasons, count) in
            [([Saved, Removed], 1), ([Saved, ReplacedByRollback], 2), ([Removed; 2], 2)]
        {
            let mut only = node(1, &[("01", "db"), ("02", "db")]);
            [only.entries[0].reason, only.entries[1].reason] = reasons;
            let trash = Trash { nodes: vec![only], unlisted: vec![] };
            assert_eq!(matches(&trash, "db").len(), count, "{reasons:?}");
        }
    }

    #[test]
    fn only_a_single_used_copy_of_the_stack_is_a_successor() {
        // The nodes with a copy, with its stack and whether a service owns it.
        for (copies, expected) in [
            (&[(1, "shop", true)][..], Some("n1")),
            (&[(0, "shop", true)], None),
            (&[(1, "shop", false)], None),
            (&[(1, "blog", true)], None),
            (&[(1, "shop", true), (2, "shop", true)], None),
            (&[], None),
        ] {
            let mut nodes = vec![node(0, &[("01", "db")]), node(1, &[]), node(2, &[])];
            for &(index, stack, is_owned) in copies {
                nodes[index].volumes.push(PresentVolume {
                    name: "db".to_owned(),
                    stack: Some(stack.to_owned()),
                    is_owned,
                    ..PresentVolume::default()
                });
            }
            let trash = Trash { nodes, unlisted: vec![] };
            let found = successor(&trash, trash.entries().next().unwrap());
            assert_eq!(found.map(|node| node.hostname.as_str()), expected, "{copies:?}");
        }
    }
}
