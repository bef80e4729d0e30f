//! Saves the data of a stack in the trash of its nodes, before `swarmctl deploy` changes it.

mod report;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::ValueEnum;
use ctl_client::connection::connect::Connection;
use ctl_client::connection::consent;
use ctl_client::error::Error;
use ctl_client::output;
use futures::future::join_all;
use proto::daemon::advance_save_request::Step;
use proto::daemon::{
    AdvanceSaveRequest, ListTrashRequest, SaveVolumesRequest, SaveVolumesResponse,
};
use tokio_util::sync::CancellationToken;
use tonic::Code;
use types::NodeId;
use types::deployment::ReturnedVolume;
use types::id::{OsRandom, RandomSource as _};
use types::risk::{RiskKind, RiskKinds};
use types::service::labels::UNSAVED;
use types::stack::saving::{SavePlan, Storage, WrittenData};

pub(super) use self::report::{Report, Tense};

/// The wait for a deployment may have failed because the manager does not respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

// The variants have `//` comments, because clap would show doc comments in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum SaveData {
    #[value(skip)]
    Usual,
    // With a longer pause
    All,
    None,
}

impl SaveData {
    /// Saves the data of a plan, or only measures it.
    #[boxed::local_future]
    pub(super) async fn save(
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
                Storage::Missing => report.skip(name, "not found on its node"),
                Storage::Shared => report.fail(name, "on other storage"),
            }
        }
        let meeting = (by_node.len() > 1 && tense == Tense::Done).then(random_number);
        let saves = Vec::from_iter(by_node.into_iter().map(|((hostname, id), names)| {
            let commands = plan.commands.iter().filter(|own| own.node == id);
            let request = SaveVolumesRequest {
                stack: stack.to_owned(),
                names,
                is_unlimited: self == Self::All,
                dry_run: tense == Tense::Planned,
                saved: Some((&plan.saved).into()),
                commands: commands.map(|own| (own.task.to_string(), own.command.clone())).collect(),
                meeting,
            };
            let connection = connection.on_node(id.as_str());
            NodeSave {
                id,
                hostname,
                connection,
                request,
                ended: CancellationToken::new(),
                failed_step: Cell::default(),
            }
        }));
        let running = join_all(saves.iter().map(NodeSave::run));
        let (responses, ()) = tokio::join!(running, take_steps_together(&saves));
        for (NodeSave { id, hostname, request, .. }, response) in saves.iter().zip(responses) {
            let label = |name: &str| {
                let has_twin = plan.data.iter().filter(|data| data.name == name).count() > 1;
                if has_twin { format!("{name} on {hostname}") } else { name.to_owned() }
            };
            match response {
                Ok(response) => report.add(*id, response, label),
                Err(reason) => {
                    request.names.iter().for_each(|name| report.fail(&label(name), &reason));
                }
            }
        }
        report
    }
}

/// The part of a save on one node.
struct NodeSave<'a> {
    id: NodeId,
    hostname: &'a str,
    connection: Connection,
    request: SaveVolumesRequest,
    /// Canceled when the node has responded, or when one of its steps has failed.
    ended: CancellationToken,
    failed_step: Cell<Option<Error>>,
}

impl NodeSave<'_> {
    /// The error is the reason why no volume of the node was saved.
    #[boxed::local_future]
    async fn run(&self) -> Result<SaveVolumesResponse, String> {
        let _ending = self.ended.drop_guard_ref();
        let call =
            async { Ok::<_, Error>(self.connection.volumes()?.save(self.request.clone()).await?) };
        let result = self.ended.run_until_cancelled(call).await;
        match result.or_else(|| self.failed_step.take().map(Err)) {
            Some(Ok(response)) => Ok(response),
            Some(Err(error)) if !error.has_code(Code::Unavailable) => Err(error.to_string()),
            Some(Err(_)) | None => Err(format!("node {} does not respond", self.hostname)),
        }
    }

    #[boxed::local_future]
    async fn advance(&self, step: Step) {
        let Some(meeting) = self.request.meeting else { return };
        let request = AdvanceSaveRequest { meeting, step: step.into() };
        let call =
            async { Ok::<_, Error>(self.connection.volumes()?.advance_save(request).await?) };
        // A node without this request does not wait for it.
        if let Some(Err(error)) = self.ended.run_until_cancelled(call).await
            && !error.has_code(Code::Unimplemented)
        {
            self.failed_step.set(Some(error));
            self.ended.cancel();
        }
    }
}

/// Lets all nodes pause their tasks at one moment.
async fn take_steps_together(saves: &[NodeSave<'_>]) {
    // Two deployments cannot wait for each other, because both take the nodes in one order.
    for save in saves {
        save.advance(Step::Reserved).await;
    }
    for step in [Step::Copied, Step::Paused, Step::Ended] {
        join_all(saves.iter().map(|save| save.advance(step))).await;
    }
}

/// A number that is never 0.
pub(super) fn random_number() -> u64 {
    u128::from_be_bytes(OsRandom.bytes()) as u64 | 1
}

/// Fails unless the user accepts a release without the copies that were just named.
pub(super) async fn confirm_unsaved(connection: &Connection) -> Result<(), Error> {
    let kinds = RiskKinds([RiskKind::Unsaved].into());
    if connection.accepted().0.contains(&RiskKind::Unsaved) || consent::confirm(&kinds).await {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "nothing was deployed, because this release could change data that has no copy: remove the \
         cause, accept that once with --accept {kinds}, or add `{UNSAVED}: PATH` to deploy.labels \
         for a mount that never needs one"
    )))
}

/// Warns of the copies that a node has deleted during the deployment, because its disk was full.
#[boxed::local_future]
pub(super) async fn warn_of_lost(connection: &Connection, copies: &[ReturnedVolume]) {
    let nodes = BTreeSet::from_iter(copies.iter().filter_map(|copy| copy.node));
    let checks = nodes.into_iter().map(async |id| {
        let volumes = connection.on_node(id.as_str()).volumes().ok()?;
        let listing = volumes.list_trash(ListTrashRequest { without_sizes: true });
        let entries = tokio::time::timeout(LOOKUP_TIMEOUT, listing).await.ok()?.ok()?.entries;
        for copy in copies.iter().filter(|copy| copy.node == Some(id)) {
            if entries.iter().all(|entry| entry.id != copy.source) {
                output::note(format!(
                    "warning: the saved copy of {} has left the trash, so `swarmctl rollback --data` \
                     cannot undo this release: `swarmctl events` has the cause",
                    copy.name
                ));
            }
        }
        Some(())
    });
    join_all(checks).await;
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
