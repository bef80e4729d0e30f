//! Saves the data of a stack in the trash of its nodes, before `swarmctl deploy` changes it.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use futures::StreamExt as _;
use proto::daemon::{SaveResult, SaveVolumesRequest, SaveVolumesResponse};
use types::NodeId;
use types::stack::saving::{SavePlan, Storage, WrittenData};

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

impl SaveData {
    /// Saves the data of a plan, and prints the result.
    #[boxed::local_future]
    pub(super) async fn save(
        self,
        connection: &Connection,
        stack: &str,
        plan: Option<&SavePlan>,
    ) -> Result<(), Error> {
        let report = self.request_all(connection, stack, plan, Tense::Done).await;
        report.line(Tense::Done).map(output::line).transpose()?;
        if self == Self::All && report.has_failure {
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
        plan: Option<&SavePlan>,
    ) -> Report {
        self.request_all(connection, stack, plan, Tense::Planned).await
    }

    async fn request_all(
        self,
        connection: &Connection,
        stack: &str,
        plan: Option<&SavePlan>,
        tense: Tense,
    ) -> Report {
        let mut report = Report::default();
        let Some(plan) = plan.filter(|_| self != Self::None) else { return report };
        let mut by_node: BTreeMap<(&str, NodeId), Vec<String>> = BTreeMap::new();
        for WrittenData { name, storage } in &plan.data {
            match storage {
                Storage::Node { id, hostname } => {
                    by_node.entry((hostname, *id)).or_default().push(name.clone());
                }
                Storage::Missing => report.fail(name, "not found on its node"),
                Storage::Shared => report.volumes.omit(name, "on other storage"),
                Storage::Bind => report.volumes.omit(name, "bind mount"),
                Storage::Member => report.volumes.omit(name, "a set is not paused"),
            }
        }
        let requests = by_node.iter().map(|(&(hostname, id), names)| {
            let request = SaveVolumesRequest {
                stack: stack.to_owned(),
                names: names.clone(),
                is_unlimited: self == Self::All,
                dry_run: tense == Tense::Planned,
                saved: Some((&plan.saved).into()),
            };
            Box::pin(request_node(connection, id, hostname, request))
        });
        let responses = futures::stream::iter(requests).buffered(CONCURRENT_NODES_MAX);
        let responses: Vec<_> = responses.collect().await;
        for (((hostname, _), names), response) in by_node.iter().zip(responses) {
            let label = |name: &str| {
                let has_twin = plan.data.iter().filter(|data| data.name == name).count() > 1;
                if has_twin { format!("{name} on {hostname}") } else { name.to_owned() }
            };
            match response {
                Ok(response) => report.add(response, label),
                Err(reason) => names.iter().for_each(|name| report.fail(&label(name), &reason)),
            }
        }
        report
    }
}

/// The error is the reason why no volume of the node was saved.
async fn request_node(
    connection: &Connection,
    id: NodeId,
    hostname: &str,
    request: SaveVolumesRequest,
) -> Result<SaveVolumesResponse, String> {
    let limit = if request.is_unlimited { Duration::MAX } else { RESPONSE_TIMEOUT };
    let call =
        async { Ok::<_, Error>(connection.on_node(id.as_str()).volumes()?.save(request).await?) };
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) if !error.has_code(tonic::Code::Unavailable) => Err(error.to_string()),
        Ok(Err(_)) | Err(_) => Err(format!("node {hostname} does not respond")),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tense {
    Planned,
    Done,
}

/// The results of all nodes.
#[derive(Default)]
pub(super) struct Report {
    volumes: Names,
    backups: Names,
    saved_bytes: u64,
    /// The longest pause, if a node has paused its tasks.
    pause: Option<Duration>,
    /// Whether a volume is omitted although it is of a kind that the trash can take.
    has_failure: bool,
}

/// The names of volumes or slots, by their results.
#[derive(Default)]
struct Names {
    done: Vec<String>,
    /// By the reason.
    omitted: BTreeMap<String, Vec<String>>,
}

impl Names {
    fn omit(&mut self, name: &str, reason: &str) {
        self.omitted.entry(reason.to_owned()).or_default().push(name.to_owned());
    }

    /// Lists those that are done, as in `a, b (3 MiB)`.
    fn done_text(&self, details: &[String]) -> Option<String> {
        let names = joined(&self.done, ", ")?;
        Some(match joined(details, ", ") {
            Some(details) => format!("{names} ({details})"),
            None => names,
        })
    }

    /// Lists the names with each reason, as in `a, b (bind mount); c (over 2 GiB)`.
    fn omitted_text(&self) -> Option<String> {
        let groups =
            self.omitted.iter().map(|(reason, names)| format!("{} ({reason})", names.join(", ")));
        joined(&Vec::from_iter(groups), "; ")
    }
}

impl Report {
    fn fail(&mut self, volume: &str, reason: &str) {
        self.volumes.omit(volume, reason);
        self.has_failure = true;
    }

    /// `label` gives the name under which a volume is shown.
    fn add(&mut self, response: SaveVolumesResponse, label: impl Fn(&str) -> String) {
        for SaveResult { name, size_bytes, omission } in response.volumes {
            self.saved_bytes += size_bytes;
            match omission {
                Some(reason) => self.fail(&label(&name), &reason),
                None => self.volumes.done.push(label(&name)),
            }
        }
        for SaveResult { name, omission, .. } in response.backups {
            match omission {
                Some(reason) => self.backups.omit(&name, &reason),
                None => self.backups.done.push(name),
            }
        }
        let pause = (response.pause_nanos > 0).then(|| Duration::from_nanos(response.pause_nanos));
        self.pause = self.pause.max(pause);
    }

    /// The names of the saved volumes.
    pub(super) fn saved(&self) -> &[String] {
        &self.volumes.done
    }

    /// `None` if the stack has no data.
    pub(super) fn line(&self, tense: Tense) -> Option<String> {
        let [saved, unsaved, started, unstarted] = match tense {
            Tense::Planned => {
                ["Would save", "Would not save:", "Would back up", "Would not back up:"]
            }
            Tense::Done => ["Saved", "Not saved:", "Backing up", "Not backed up:"],
        };
        let pause =
            self.pause.map(|pause| format!("paused for {:.1} s", pause.as_secs_f64().max(0.1)));
        let of_volumes = Vec::from_iter([size(self.saved_bytes)].into_iter().chain(pause.clone()));
        // The line names the pause only once.
        let of_backups = pause.filter(|_| self.saved().is_empty());
        let parts = [
            (saved, self.volumes.done_text(&of_volumes)),
            (unsaved, self.volumes.omitted_text()),
            (started, self.backups.done_text(of_backups.as_slice())),
            (unstarted, self.backups.omitted_text()),
        ];
        let sentences =
            parts.into_iter().filter_map(|(start, list)| Some(format!("{start} {}.", list?)));
        joined(&Vec::from_iter(sentences), " ")
    }
}

fn joined(texts: &[String], separator: &str) -> Option<String> {
    (!texts.is_empty()).then(|| texts.join(separator))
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
    use super::*;

    fn saved(name: &str, mib: u64) -> SaveResult {
        SaveResult { name: name.to_owned(), size_bytes: mib << 20, omission: None }
    }

    fn omitted(name: &str, reason: &str) -> SaveResult {
        SaveResult { omission: Some(reason.to_owned()), ..saved(name, 0) }
    }

    fn report(volumes: Vec<SaveResult>, backups: Vec<SaveResult>, pause_ms: u64) -> Report {
        let response = SaveVolumesResponse { volumes, backups, pause_nanos: pause_ms * 1_000_000 };
        let mut report = Report::default();
        report.add(response, str::to_owned);
        report
    }

    #[test]
    fn line_names_what_was_saved_and_what_was_not() {
        let mut full = report(
            vec![saved("db", 780), omitted("photos", "over 2 GiB"), saved("queue", 7)],
            vec![saved("db.1", 0), omitted("web.1", "its backups make no copy")],
            470,
        );
        full.volumes.omit("/a", "bind mount");
        full.volumes.omit("/b", "bind mount");
        let idle = report(vec![saved("db", 1)], vec![], 0);
        let large = report(vec![], vec![saved("db.1", 0)], 470);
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
}
