//! Saves the data of a stack in the trash of its nodes, before `swarmctl deploy` changes it.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use futures::StreamExt as _;
use proto::daemon::{SaveResult, SaveVolumesRequest, SaveVolumesResponse};
use types::container_spec::MountKind;
use types::stack::saving::{SavePlan, Storage, WrittenData};
use types::{NodeId, ServiceSpec};

const CONCURRENT_NODES_MAX: usize = 16;
/// A node gives up after 30 s, and then still makes a trial of its pause, and the pause.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(70);
/// The wait for a deployment may have failed because the manager does not respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

// The variants have `//` comments, because clap would show doc comments in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum SaveData {
    // Within the limits of the nodes, and without failing
    #[value(skip)]
    Usual,
    All,
    None,
}

/// How a deployment saves its data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Saving {
    pub(super) scope: SaveData,
    /// Whether the manager is too old to tell what to save.
    pub(super) has_old_manager: bool,
}

impl Saving {
    pub(super) fn is_planned(self) -> bool {
        self.scope != SaveData::None && !self.has_old_manager
    }

    /// The line for a stack with volumes that an old manager leaves unsaved. Fails with `all`.
    pub(super) fn check_manager(self, deployed: &[ServiceSpec]) -> Result<Option<String>, Error> {
        let mut mounts = deployed.iter().flat_map(|spec| &spec.task.container.mounts);
        let has_data = mounts.any(|mount| mount.kind == MountKind::Volume && !mount.read_only);
        let reason = "the manager is too old: run `swarmctl upgrade`";
        match self.scope {
            _ if !self.has_old_manager || !has_data => Ok(None),
            SaveData::Usual => Ok(Some(format!("Not saved: the volumes ({reason})."))),
            SaveData::All => Err(Error::Failed(format!("cannot save the data, because {reason}"))),
            SaveData::None => Ok(None),
        }
    }

    /// Saves the data, and prints the result.
    pub(super) async fn save(
        self,
        connection: &Connection,
        stack: &str,
        plan: &SavePlan,
    ) -> Result<(), Error> {
        let report = self.request_all(connection, stack, plan, Tense::Done).await;
        report.line(Tense::Done).map(output::line).transpose()?;
        if self.scope == SaveData::All && report.volumes.iter().any(is_omitted) {
            return Err(Error::Failed(
                "nothing was deployed, because a volume was not saved: repair the cause, or \
                 deploy without --save-data all"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns the results that [`Self::save`] would have.
    pub(super) async fn preview(
        self,
        connection: &Connection,
        stack: &str,
        plan: &SavePlan,
    ) -> Report {
        if !self.is_planned() {
            return Report::default();
        }
        self.request_all(connection, stack, plan, Tense::Planned).await
    }

    async fn request_all(
        self,
        connection: &Connection,
        stack: &str,
        plan: &SavePlan,
        tense: Tense,
    ) -> Report {
        let mut report = Report::default();
        let mut by_node: BTreeMap<(&str, NodeId), Vec<String>> = BTreeMap::new();
        for WrittenData { name, storage, hostname } in &plan.data {
            match storage {
                Storage::Node(id) => by_node.entry((hostname, *id)).or_default().push(name.clone()),
                Storage::Missing => report.volumes.push(omitted(name, "not found on its node")),
                Storage::Shared => report.elsewhere.push(omitted(name, "on other storage")),
                Storage::Bind => report.elsewhere.push(omitted(name, "bind mount")),
                Storage::Member => report.elsewhere.push(omitted(name, "a set is not paused")),
            }
        }
        let requests = by_node.into_iter().map(|((hostname, id), names)| {
            let request = SaveVolumesRequest {
                stack: stack.to_owned(),
                names,
                is_unlimited: self.scope == SaveData::All,
                dry_run: tense == Tense::Planned,
                saved: Some((&plan.saved).into()),
            };
            Box::pin(
                async move { (hostname, request_node(connection, id, hostname, request).await) },
            )
        });
        let responses = futures::stream::iter(requests).buffered(CONCURRENT_NODES_MAX);
        for (hostname, mut response) in responses.collect::<Vec<_>>().await {
            for volume in &mut response.volumes {
                if plan.data.iter().filter(|data| data.name == volume.name).count() > 1 {
                    volume.name = format!("{} on {hostname}", volume.name);
                }
            }
            report.volumes.extend(response.volumes);
            report.backups.extend(response.backups);
            report.pause = report.pause.max(Duration::from_nanos(response.pause_nanos));
        }
        report
    }
}

/// If the request fails, the response omits all of its volumes.
async fn request_node(
    connection: &Connection,
    id: NodeId,
    hostname: &str,
    request: SaveVolumesRequest,
) -> SaveVolumesResponse {
    let names = request.names.clone();
    let limit = if request.is_unlimited { Duration::MAX } else { RESPONSE_TIMEOUT };
    let call = async { Ok(connection.on_node(id.as_str()).volumes()?.save(request).await?) };
    let reason = match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => return response,
        Ok(Err(Error::Refused(status)))
            if proto::legacy::is_unknown_to_node(&status)
                || proto::legacy::is_unknown_to_manager(&status) =>
        {
            format!("node {hostname} is too old: run `swarmctl upgrade`")
        }
        Ok(Err(error)) if !error.has_code(tonic::Code::Unavailable) => error.to_string(),
        Ok(Err(_)) | Err(_) => format!("node {hostname} does not respond"),
    };
    let volumes = names.iter().map(|name| omitted(name, &reason)).collect();
    SaveVolumesResponse { volumes, ..SaveVolumesResponse::default() }
}

fn omitted(name: &str, reason: &str) -> SaveResult {
    SaveResult { name: name.to_owned(), size_bytes: 0, omission: Some(reason.to_owned()) }
}

fn is_omitted(result: &SaveResult) -> bool {
    result.omission.is_some()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tense {
    Planned,
    Done,
}

/// The results of all nodes.
#[derive(Default)]
pub(super) struct Report {
    volumes: Vec<SaveResult>,
    /// The data that no trash can take.
    elsewhere: Vec<SaveResult>,
    backups: Vec<SaveResult>,
    /// The longest pause of a node.
    pause: Duration,
}

impl Report {
    /// The names of the saved volumes.
    pub(super) fn saved(&self) -> Vec<&str> {
        successes(&self.volumes)
    }

    /// `None` if the stack has no data.
    pub(super) fn line(&self, tense: Tense) -> Option<String> {
        let [saved, unsaved, started, unstarted] = match tense {
            Tense::Planned => {
                ["Would save", "Would not save:", "Would back up", "Would not back up:"]
            }
            Tense::Done => ["Saved", "Not saved:", "Backing up", "Not backed up:"],
        };
        let mut names = self.saved().join(", ");
        let mut slots = successes(&self.backups).join(", ");
        let pause = (!self.pause.is_zero())
            .then(|| format!("paused for {:.1} s", self.pause.as_secs_f64().max(0.1)));
        let size = size(self.volumes.iter().map(|volume| volume.size_bytes).sum());
        match pause {
            Some(pause) if !names.is_empty() => names = format!("{names} ({size}, {pause})"),
            Some(pause) if !slots.is_empty() => slots = format!("{slots} ({pause})"),
            None if !names.is_empty() => names = format!("{names} ({size})"),
            Some(_) | None => {}
        }
        let sentences = [
            (saved, names),
            (unsaved, omissions(self.volumes.iter().chain(&self.elsewhere))),
            (started, slots),
            (unstarted, omissions(&self.backups)),
        ];
        let filled = sentences.into_iter().filter(|(_, list)| !list.is_empty());
        filled.map(|(start, list)| format!("{start} {list}.")).reduce(|all, next| all + " " + &next)
    }
}

fn successes(results: &[SaveResult]) -> Vec<&str> {
    let names = results.iter().filter(|result| !is_omitted(result));
    names.map(|result| result.name.as_str()).collect()
}

/// Lists the names with each reason, as in `a, b (bind mount); c (over 2 GiB)`.
fn omissions<'a>(results: impl IntoIterator<Item = &'a SaveResult>) -> String {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for result in results {
        if let Some(reason) = &result.omission {
            by_reason.entry(reason).or_default().push(&result.name);
        }
    }
    let groups = by_reason.iter().map(|(reason, names)| format!("{} ({reason})", names.join(", ")));
    Vec::from_iter(groups).join("; ")
}

/// Rounds up, so that little data does not seem to be none.
fn size(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

/// Adds the way back to the error of a failed deployment, if the trash has data for it. A plain
/// rollback comes first, because it loses no writes.
pub(super) async fn with_way_back(error: Error, connection: &Connection, stack: &str) -> Error {
    let has_data = Box::pin(super::data::has_saved_data(connection, stack));
    if !matches!(error, Error::Failed(_) | Error::Several(_))
        || tokio::time::timeout(LOOKUP_TIMEOUT, has_data).await != Ok(true)
    {
        return error;
    }
    let advice = format!(
        "`swarmctl rollback {stack}` keeps the present data. If this release has damaged it, \
         `swarmctl rollback --data {stack}` also returns to the saved data."
    );
    Error::Several(vec![error, Error::Advice(advice)])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::container_spec::Mount;

    use super::*;

    fn saved(name: &str, mib: u64) -> SaveResult {
        SaveResult { name: name.to_owned(), size_bytes: mib << 20, omission: None }
    }

    #[test]
    fn line_names_what_was_saved_and_what_was_not() {
        let full = Report {
            volumes: vec![saved("db", 780), omitted("photos", "over 2 GiB"), saved("queue", 7)],
            elsewhere: vec![omitted("/a", "bind mount"), omitted("/b", "bind mount")],
            backups: vec![saved("db.1", 0), omitted("web.1", "its backups make no copy")],
            pause: Duration::from_millis(470),
        };
        let idle = Report { volumes: vec![saved("db", 1)], ..Report::default() };
        let large =
            Report { backups: vec![saved("db.1", 0)], pause: full.pause, ..Report::default() };
        for (report, tense, expected) in [
            (&large, Tense::Done, "Backing up db.1 (paused for 0.5 s)."),
            (&Report::default(), Tense::Done, ""),
            (&idle, Tense::Done, "Saved db (1 MiB)."),
            (&idle, Tense::Planned, "Would save db (1 MiB)."),
            (
                &full,
                Tense::Done,
                "Saved db, queue (787 MiB, paused for 0.5 s). Not saved: /a, /b (bind mount); \
                 photos (over 2 GiB). Backing up db.1. Not backed up: web.1 (its backups make no \
                 copy).",
            ),
        ] {
            assert_eq!(report.line(tense).unwrap_or_default(), expected);
        }
    }

    #[test]
    fn old_manager_only_matters_for_a_stack_with_written_volumes() {
        for (scope, read_only, has_line) in [
            (SaveData::Usual, false, Some(true)),
            (SaveData::Usual, true, Some(false)),
            (SaveData::None, false, Some(false)),
            (SaveData::All, false, None),
            (SaveData::All, true, Some(false)),
        ] {
            let mut spec = ServiceSpec::default();
            Arc::make_mut(&mut spec.task).container.mounts =
                vec![Mount { kind: MountKind::Volume, read_only, ..Mount::default() }];
            let result = Saving { scope, has_old_manager: true }.check_manager(&[spec]);
            assert_eq!(result.ok().map(|line| line.is_some()), has_line, "{scope:?} {read_only}");
        }
    }
}
