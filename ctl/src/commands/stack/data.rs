//! `swarmctl rollback --data`: the client's steps in a rollback that
//! [also returns data](types::deployment::data). Each of them can be repeated.

mod choice;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::{self, human};
use ctl_local::volume::trash::{self, Trash};
use proto::control::RollbackStackDataRequest;
use proto::control::list_deployments_request::Of;
use tokio::time::Instant;
use tonic::Code;
use types::backup::Snapshot;
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan};
use types::deployment::ReturnedVolume;
use types::deployment::data::{DataProgress, DataRollback};
use types::volume_trash::{Disposal, RestoreMode};
use types::{ChangePlan, Timestamp};

use self::choice::{Choice, Fate};
use crate::commands::history::deployments;
use crate::commands::service::restore_stopped;

/// Time for which a step is repeated while the managers elect a leader, or a node reconnects.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A rollback with data, which may have begun or ended already.
pub(crate) struct DataReturn<'c> {
    connection: &'c Connection,
    stack: &'c str,
    to: Option<u64>,
    rollback: DataRollback,
    choices: Vec<Choice>,
}

impl<'c> DataReturn<'c> {
    /// Finds the target and the saved copies. It changes nothing, and fails if no volume can return.
    pub(crate) async fn prepare(
        connection: &'c Connection,
        stack: &'c str,
        to: Option<u64>,
    ) -> Result<Self, Error> {
        let rollback = DataRollback::default();
        let mut this = Self { connection, stack, to, rollback, choices: vec![] };
        this.rollback = this.call(this.dry_run()).await?;
        if this.rollback.progress == DataProgress::Started {
            return Ok(this);
        }
        let trash = trash::list(connection).await?;
        if this.rollback.progress == DataProgress::Stopped {
            this.choices = choice::recorded(&this.rollback.data.volumes, &trash)
                .map_err(|error| this.left_stopped(error))?;
            return Ok(this);
        }
        this.choices = choice::of_trash(stack, &this.rollback, &trash)?;
        Box::pin(choice::add_snapshots(connection, &this.rollback, &mut this.choices)).await;
        if this.choices.iter().all(|choice| choice.copy().is_none()) {
            return Err(this.without_copy(&trash).await);
        }
        // Now that the managers know the volumes, they can tell whether others use them.
        this.call(this.dry_run()).await?;
        Ok(this)
    }

    pub(super) fn progress(&self) -> DataProgress {
        self.rollback.progress
    }

    fn headline(&self) -> String {
        let stack = self.stack;
        let target = self.rollback.data.target;
        match self.progress() {
            DataProgress::Planned => {
                format!("Stack {stack} stops, and returns to deployment {target}.")
            }
            DataProgress::Stopped => {
                format!(
                    "Stack {stack} is stopped, and continues its return to deployment {target}."
                )
            }
            DataProgress::Started => format!(
                "Stack {stack} has already returned to deployment {target} with its data, so nothing \
                 changes now: a copy only returns once. To go further back, add --to NUMBER."
            ),
        }
    }

    /// Prints the target, and the effect on each volume.
    pub(super) fn print(&self) -> Result<(), Error> {
        output::line(self.headline())?;
        let width = self.choices.iter().map(|choice| choice.label.len()).max().unwrap_or(0);
        for Choice { label, fate, .. } in &self.choices {
            output::line(format!("  {label:width$}  {}", describe(fate)))?;
        }
        output::warnings(&self.rollback.plan.warnings_and_risks());
        Ok(())
    }

    /// The plan of the rollback, with the volumes as its first objects.
    pub(crate) fn plan(&self) -> ChangePlan {
        let mut plan = self.rollback.plan.clone();
        plan.target = Some(self.headline());
        // All services stop, which the tasks show. Only those with other settings are listed.
        plan.objects
            .retain(|object| object.effect != ObjectEffect::Update || !object.fields.is_empty());
        let mut volumes = vec![];
        for Choice { label, fate, .. } in &self.choices {
            let Fate::Returns(copy) = fate else {
                plan.warnings.push(format!("volume {label} {}", describe(fate)));
                continue;
            };
            let old = Some("the present data, which is kept".to_owned());
            let change = FieldChange { field: "Data".to_owned(), old, new: Some(origin(copy)) };
            volumes.push(ObjectPlan {
                kind: "volume".to_owned(),
                name: label.clone(),
                effect: ObjectEffect::Update,
                fields: vec![change],
            });
        }
        plan.objects.splice(0..0, volumes);
        plan
    }

    /// Whether a volume only stays because its backups could not be read.
    pub(super) fn has_unknown_copy(&self) -> bool {
        self.choices.iter().any(|choice| matches!(choice.fate, Fate::Unknown(_)))
    }

    /// Stops the stack, returns its volumes, and starts it. Returns the plan to wait for. `report`
    /// gets a sentence for each step.
    pub(crate) async fn run(&self, report: &dyn Fn(&str)) -> Result<ChangePlan, Error> {
        if self.progress() == DataProgress::Started {
            return Ok(self.rollback.plan.clone());
        }
        if self.progress() == DataProgress::Planned {
            report(&format!("Stopping stack {}", self.stack));
        }
        let stop = RollbackStackDataRequest { dry_run: false, ..self.dry_run() };
        let stopped = self.change(&stop).await?;
        // Another client may have begun this return, so the recorded volumes count.
        if stopped.progress == DataProgress::Stopped {
            let returned = Box::pin(self.return_volumes(&stopped.data.volumes, report)).await;
            returned.map_err(|error| self.left_stopped(error))?;
        }
        report(&format!("Starting stack {}", self.stack));
        let start = RollbackStackDataRequest { starts: true, present: stopped.present, ..stop };
        Ok(self.change(&start).await?.plan)
    }

    /// Stops or starts the stack. Unless the managers have refused that, an error hides the result.
    async fn change(&self, request: &RollbackStackDataRequest) -> Result<DataRollback, Error> {
        persist(async || self.call(request.clone()).await).await.map_err(|error| {
            if error.has_code(Code::FailedPrecondition) || error.has_code(Code::InvalidArgument) {
                return error;
            }
            Error::Several(vec![error, Error::Advice(self.advice("may be"))])
        })
    }

    async fn return_volumes(
        &self,
        volumes: &[ReturnedVolume],
        report: &dyn Fn(&str),
    ) -> Result<(), Error> {
        // Snapshots go first, because they fail more often, and can be restored again.
        let mut snapshots: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
        for volume in volumes.iter().filter(|volume| volume.is_from_backup()) {
            let key = (&volume.service, volume.slot, &volume.source);
            snapshots.entry(key).or_default().insert(volume.name.clone());
        }
        for ((service, slot, id), names) in snapshots {
            let snapshot = Snapshot { id: id.clone(), slot, ..Snapshot::default() };
            Box::pin(restore_stopped(self.connection, service, &snapshot, &names)).await?;
            for name in names {
                report(&format!("Returned {name} from its backup"));
            }
        }
        for ReturnedVolume { name, node, source, .. } in
            volumes.iter().filter(|volume| !volume.is_from_backup())
        {
            let mode = RestoreMode::Rollback;
            let restore = async || trash::restore(self.connection, *node, source, mode, None).await;
            report(&match persist(restore).await?.replaced {
                Disposal::InTrash(id) => {
                    format!("Returned {name}; its later data is {id} in the trash")
                }
                Disposal::NoRoom => {
                    format!(
                        "Returned {name}; its later data was deleted, because the disk is nearly full"
                    )
                }
                Disposal::NothingKept => format!("Returned {name}"),
            });
        }
        Ok(())
    }

    fn dry_run(&self) -> RollbackStackDataRequest {
        RollbackStackDataRequest {
            name: self.stack.to_owned(),
            dry_run: true,
            to: self.to,
            present: self.rollback.present,
            volumes: self.choices.iter().filter_map(Choice::copy).map(Into::into).collect(),
            starts: false,
        }
    }

    async fn call(&self, request: RollbackStackDataRequest) -> Result<DataRollback, Error> {
        Ok(self.connection.control().rollback_stack_data(request).await?.try_into()?)
    }

    /// How to continue. `state` is "is" or "may be".
    pub(super) fn advice(&self, state: &str) -> String {
        let stack = self.stack;
        let to = self.to.map(|number| format!(" --to {number}")).unwrap_or_default();
        format!(
            "Stack {stack} {state} stopped. Finish its return with `swarmctl rollback --data{to} \
             {stack}`."
        )
    }

    fn left_stopped(&self, error: Error) -> Error {
        let other_way = format!(
            "If that cannot work, `swarmctl rollback {}` starts it with its data as it is.",
            self.stack
        );
        Error::Several(vec![error, Error::Advice(self.advice("is")), Error::Advice(other_way)])
    }

    /// The error for a target without any copy. It names the deployments that have one.
    async fn without_copy(&self, trash: &Trash) -> Error {
        let stack = self.stack;
        let target = self.rollback.data.target;
        let mut errors = vec![Error::Failed(format!(
            "no data of stack {stack} is saved for deployment {target}, so nothing was changed"
        ))];
        for Choice { label, fate, .. } in &self.choices {
            if *fate != Fate::NotSaved {
                errors.push(Error::Failed(format!("volume {label} {}", describe(fate))));
            }
        }
        let entries = trash.nodes.iter().flat_map(|node| &node.entries);
        let times: Vec<_> =
            entries.filter_map(|entry| Some(entry.saved.as_ref()?.deployed_at)).collect();
        // Without the history, the error only lacks its first advice.
        let history = deployments(self.connection, Of::Stack(stack.to_owned())).await;
        let earlier = history.iter().flatten().filter(|view| {
            ![target, self.rollback.present].contains(&view.number)
                && times.contains(&view.created_at)
        });
        // Earlier copies are on the former node too.
        let has_moved = self.choices.iter().any(|choice| choice.fate == Fate::Moved);
        if let Some(number) = earlier.map(|view| view.number).max().filter(|_| !has_moved) {
            errors.push(Error::Advice(format!(
                "The data of deployment {number} is saved: return to that with `swarmctl rollback \
                 --data --to {number} {stack}`."
            )));
        }
        errors.push(Error::Advice(format!(
            "`swarmctl volume trash` lists the copies, and `swarmctl backup ls` the backups. If only \
             the name or the path of a volume has changed, its data is intact, and `swarmctl \
             rollback {stack}` mounts it again."
        )));
        Error::Several(errors)
    }
}

/// Whether `rollback --data` would return a volume of the stack.
pub(super) async fn has_saved_data(connection: &Connection, stack: &str) -> bool {
    let prepared = Box::pin(DataReturn::prepare(connection, stack, None)).await;
    prepared.is_ok_and(|data| data.progress() == DataProgress::Planned)
}

/// The copy that a volume gets, such as `the copy of 2027-01-04 14:02:11 UTC, 9 minutes ago`.
fn origin(copy: &ReturnedVolume) -> String {
    let kind = if copy.is_from_backup() { "backup" } else { "copy" };
    let age = human::ago(Timestamp::now(), copy.saved_at).to_lowercase();
    // The first 19 characters of RFC 3339 end with the seconds.
    let time = format!("{:.19}", copy.saved_at.to_string()).replace('T', " ");
    format!("the {kind} of {time} UTC, {age}")
}

fn describe(fate: &Fate) -> String {
    match fate {
        Fate::Returns(copy) if copy.is_from_backup() => {
            format!("returns to {}; its present data stays as another volume", origin(copy))
        }
        Fate::Returns(copy) => {
            format!("returns to {}; its present data goes to the trash", origin(copy))
        }
        Fate::NotSaved => "has no saved copy, and stays as it is".to_owned(),
        Fate::Moved => "has moved away from its saved copy, and stays as it is: `swarmctl volume \
                        restore --replace ID` brings that copy back"
            .to_owned(),
        Fate::Unknown(error) => {
            format!("stays as it is, because its backups cannot be read: {error}")
        }
    }
}

/// A volume is also in use while a backup copies it, or while a removed service stops.
fn is_transient(error: &Error) -> bool {
    error.has_code(Code::Unavailable) || error.reason() == Some(proto::Reason::VolumeInUse)
}

/// Repeats a step while the swarm is unavailable, because the stack is stopped meanwhile.
async fn persist<T>(step: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let mut deadline = None;
    loop {
        match Box::pin(step()).await {
            Err(error)
                if is_transient(&error)
                    && Instant::now() < *deadline.get_or_insert(Instant::now() + RETRY_TIME) =>
            {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}
