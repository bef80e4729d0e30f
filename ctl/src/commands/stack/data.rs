//! `swarmctl rollback --data`: selects the copies for a rollback that
//! [also returns data](types::deployment::data), and waits until the leader has completed it.

mod choice;

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::{self, human};
use ctl_local::volume::trash::{self, Trash};
use proto::control::RollbackStackDataRequest;
use proto::control::list_deployments_request::Of;
use tokio::time::Instant;
use tonic::Code;
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan, TaskEffect, TaskPlan};
use types::deployment::data::{DataProgress, DataRollback};
use types::deployment::{DeploymentView, ReturnedVolume};
use types::{ChangePlan, Timestamp};

pub(super) use self::choice::from_backup;
use self::choice::{Choice, Fate};
use super::saving::random_number;
use crate::commands::history::deployments;

/// Time for which a request is repeated while the managers elect a leader, or restart.
const RETRY_TIME: Duration = Duration::from_mins(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// A rollback with data, which may have begun or ended already.
pub(crate) struct DataReturn<'c> {
    connection: &'c Connection,
    stack: &'c str,
    to: Option<u64>,
    /// The stack whose data it copies instead.
    source: Option<&'c str>,
    pub(super) rollback: DataRollback,
    choices: Vec<Choice>,
}

impl<'c> DataReturn<'c> {
    /// Finds the target and the saved copies. It changes nothing, and fails if a recorded copy has
    /// gone, if no volume can return, or if the user must select one of two copies.
    pub(crate) async fn prepare(
        connection: &'c Connection,
        stack: &'c str,
        to: Option<u64>,
    ) -> Result<Self, Error> {
        let mut this = Self::of_managers(connection, stack, to).await?;
        if this.progress() != DataProgress::Planned {
            this.choices = choice::begun(&this.rollback.data.volumes);
            return Ok(this);
        }
        let trash = this.find_copies().await?;
        if to.is_none() {
            this.check_first_attempt(&trash).await?;
        }
        Ok(this)
    }

    async fn find_copies(&mut self) -> Result<Trash, Error> {
        let trash = trash::list(self.connection).await?;
        if !self.choose(&trash).await? {
            return Err(self.without_copy(&trash).await);
        }
        // Now that the managers know the volumes, they can tell whether others use them.
        self.call(self.dry_run()).await?;
        Ok(trash)
    }

    /// Fails if the target is a plain rollback, and the data from before the undone release is saved
    /// too. The later copy can have the damage of that release, and the earlier one lacks more writes.
    #[boxed::local_future]
    async fn check_first_attempt(&self, trash: &Trash) -> Result<(), Error> {
        let stack = self.stack;
        let target = self.rollback.data.target;
        let history = deployments(self.connection, Of::Stack(stack.to_owned())).await?;
        let earlier = with_same_data(&history, target).into_iter();
        let Some(first) = self.first_with_copies(earlier, trash).await else { return Ok(()) };
        Err(Error::Failed(format!(
            "nothing was changed, because deployment {target} is a rollback that has kept the data \
             of a later release: undo the last release with `swarmctl rollback --data --to {target} \
             {stack}`, or also that earlier one, and all writes since, with `swarmctl rollback \
             --data --to {first} {stack}`"
        )))
    }

    /// The number of the first of these deployments to whose data the stack can return.
    async fn first_with_copies(
        &self,
        views: impl Iterator<Item = &DeploymentView>,
        trash: &Trash,
    ) -> Option<u64> {
        let entries = trash.nodes.iter().flat_map(|node| &node.entries);
        let times: Vec<_> =
            entries.filter_map(|entry| Some(entry.saved.as_ref()?.deployed_at)).collect();
        for number in views.filter(|view| times.contains(&view.created_at)).map(|view| view.number)
        {
            if let Ok(mut other) =
                Self::of_managers(self.connection, self.stack, Some(number)).await
                && other.choose(trash).await.is_ok_and(|is_enough| is_enough)
            {
                return Some(number);
            }
        }
        None
    }

    pub(super) fn new(connection: &'c Connection, stack: &'c str, source: Option<&'c str>) -> Self {
        let rollback = DataRollback { attempt: random_number(), ..DataRollback::default() };
        Self { connection, stack, to: None, source, rollback, choices: vec![] }
    }

    pub(super) async fn request_plan(&mut self) -> Result<(), Error> {
        self.rollback = self.call(self.dry_run()).await?;
        Ok(())
    }

    /// The same return, with these copies, and with what the user has accepted in `connection`.
    pub(super) fn with_copies(self, connection: &'c Connection, copies: &[ReturnedVolume]) -> Self {
        Self { connection, choices: choice::begun(copies), ..self }
    }

    async fn of_managers(
        connection: &'c Connection,
        stack: &'c str,
        to: Option<u64>,
    ) -> Result<Self, Error> {
        let mut this = Self { to, ..Self::new(connection, stack, None) };
        this.request_plan().await?;
        if this.rollback.attempt == 0 {
            let problem = "the managers cannot complete a return yet: run `swarmctl upgrade`";
            return Err(Error::Failed(problem.to_owned()));
        }
        Ok(this)
    }

    /// Selects the copies. Returns whether these are enough for a return.
    #[boxed::local_future]
    async fn choose(&mut self, trash: &Trash) -> Result<bool, Error> {
        self.choices = choice::of_trash(self.stack, &self.rollback, trash)?;
        choice::add_snapshots(self.connection, &self.rollback, &mut self.choices).await;
        Ok(self.choices.iter().any(|choice| choice.copy().is_some())
            && self.choices.iter().all(|choice| choice.fate != Fate::Gone))
    }

    pub(crate) fn progress(&self) -> DataProgress {
        self.rollback.progress
    }

    pub(crate) fn headline(&self) -> String {
        let stack = self.stack;
        let target = self.rollback.data.target;
        match self.progress() {
            DataProgress::Planned => {
                format!("Stack {stack} stops, returns to deployment {target}, and starts again.")
            }
            DataProgress::Copying | DataProgress::Stopped => {
                format!("Stack {stack} is already returning to deployment {target} with its data.")
            }
            DataProgress::Started => {
                format!("Stack {stack} has already returned to deployment {target} with its data.")
            }
        }
    }

    /// Prints the target, and the effect on each volume.
    pub(super) fn print(&self) -> Result<(), Error> {
        output::line(self.headline())?;
        if self.progress() == DataProgress::Started {
            return Ok(output::line(
                "Nothing changes now. To return again, or further, add --to NUMBER.",
            )?);
        }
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
        // The managers only plan the stop, and not the start that follows it.
        let staying = BTreeSet::from_iter(self.rollback.plan.services());
        let stopped = self.rollback.plan.tasks.iter().filter(|task| {
            let service = task.name.rsplit_once('.').map_or("", |(service, _slot)| service);
            task.effect == TaskEffect::Stop && staying.contains(service)
        });
        let started = |task: &TaskPlan| TaskPlan { effect: TaskEffect::Start, ..task.clone() };
        plan.tasks.extend(stopped.map(started));
        plan.tasks.sort_by(|left, right| left.name.cmp(&right.name));
        // All services stop. Only those with other settings are listed.
        plan.objects
            .retain(|object| object.effect != ObjectEffect::Update || !object.fields.is_empty());
        let mut volumes = vec![];
        for Choice { label, fate, .. } in &self.choices {
            let Fate::Returns(copy) = fate else {
                plan.warnings.push(format!("volume {label} {}", describe(fate)));
                continue;
            };
            let old = Some(format!("the present data, which {}", fate_of_present(copy)));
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

    /// Lets the managers store the return. From then on, it needs no client.
    pub(crate) async fn begin(&self) -> Result<DataRollback, Error> {
        if self.progress() != DataProgress::Planned {
            return Ok(self.rollback.clone());
        }
        self.persist(&RollbackStackDataRequest { dry_run: false, ..self.dry_run() }).await
    }

    /// Begins the return, and prints its steps until the stack starts. Returns the plan to wait for.
    #[boxed::local_future]
    pub(super) async fn run(&self) -> Result<ChangePlan, Error> {
        let stack = self.stack;
        let mut rollback = self.begin().await?;
        let poll = RollbackStackDataRequest { attempt: rollback.attempt, ..self.dry_run() };
        let mut shown = self.progress();
        loop {
            let is_new = std::mem::replace(&mut shown, rollback.progress) != rollback.progress;
            let step = match rollback.progress {
                DataProgress::Copying => "Preparing the copies for",
                DataProgress::Stopped => "Stopping",
                DataProgress::Started => "Starting",
                DataProgress::Planned => {
                    let problem = "the managers no longer know this return: see `swarmctl stack \
                                   history`";
                    return Err(Error::Failed(problem.to_owned()));
                }
            };
            if is_new {
                output::line(format!("{step} stack {stack}"))?;
            }
            if rollback.progress == DataProgress::Started {
                return Ok(rollback.plan);
            }
            tokio::time::sleep(POLL_PERIOD).await;
            rollback = self.persist(&poll).await?;
        }
    }

    /// Repeats a request while the managers are unavailable.
    async fn persist(&self, request: &RollbackStackDataRequest) -> Result<DataRollback, Error> {
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            match self.call(request.clone()).await {
                Err(error) if error.has_code(Code::Unavailable) && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) if error.has_code(Code::Unavailable) => {
                    return Err(Error::Several(vec![error, Error::Advice(self.advice())]));
                }
                result => return result,
            }
        }
    }

    fn dry_run(&self) -> RollbackStackDataRequest {
        RollbackStackDataRequest {
            name: self.stack.to_owned(),
            dry_run: true,
            to: self.to,
            present: self.rollback.present,
            volumes: self.choices.iter().filter_map(Choice::copy).map(Into::into).collect(),
            attempt: self.rollback.attempt,
            source: self.source.map(str::to_owned),
        }
    }

    async fn call(&self, request: RollbackStackDataRequest) -> Result<DataRollback, Error> {
        Ok(self.connection.control().rollback_stack_data(request).await?.try_into()?)
    }

    /// The advice for a command that ends before the return does.
    pub(super) fn advice(&self) -> String {
        format!(
            "If the managers have accepted the return, they complete it. `swarmctl stack history {}` \
             shows the result.",
            self.stack
        )
    }

    /// The error for a target that lacks its copies. It names a deployment that has them.
    #[boxed::local_future]
    async fn without_copy(&self, trash: &Trash) -> Error {
        let stack = self.stack;
        let target = self.rollback.data.target;
        let is_partial = self.choices.iter().any(|choice| choice.copy().is_some());
        let which = if is_partial { "not all" } else { "no" };
        let mut errors = vec![Error::Failed(format!(
            "{which} data of stack {stack} is saved for deployment {target}, so nothing was changed"
        ))];
        for Choice { label, fate, .. } in &self.choices {
            if matches!(fate, Fate::Gone | Fate::Unknown(_)) {
                errors.push(Error::Failed(format!("volume {label} {}", describe(fate))));
            }
        }
        // Without the history, the error only lacks its first advice.
        let history = deployments(self.connection, Of::Stack(stack.to_owned())).await;
        let is_other =
            |view: &&DeploymentView| ![target, self.rollback.present].contains(&view.number);
        let others = history.iter().flatten().filter(is_other).rev();
        if let Some(number) = self.first_with_copies(others, trash).await {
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
    let Ok(mut data) = DataReturn::of_managers(connection, stack, None).await else { return false };
    data.progress() == DataProgress::Planned && Box::pin(data.find_copies()).await.is_ok()
}

/// The earlier deployments with the settings of `target`, from which only plain rollbacks lead to it.
/// The oldest one comes first. There are none unless `target` is such a rollback.
fn with_same_data(history: &[DeploymentView], target: u64) -> Vec<&DeploymentView> {
    let kept_data = |view: &DeploymentView| view.restores.filter(|_| !view.returns_data);
    let origin = history.iter().find(|view| view.number == target).and_then(kept_data);
    let mut same = Vec::from_iter(history.iter().filter(|view| {
        view.number < target && origin == Some(view.restores.unwrap_or(view.number))
    }));
    same.split_off(same.iter().rposition(|view| kept_data(view).is_none()).unwrap_or(0))
}

/// The copy that a volume gets, such as `the copy of 2027-01-04 14:02:11 UTC, 9 minutes ago`.
fn origin(copy: &ReturnedVolume) -> String {
    let kind = if copy.is_from_backup() { "backup" } else { "copy" };
    let age = human::ago(Timestamp::now(), copy.saved_at).to_lowercase();
    // The first 19 characters of RFC 3339 end with the seconds.
    let time = format!("{:.19}", copy.saved_at.to_string()).replace('T', " ");
    format!("the {kind} of {time} UTC, {age}")
}

/// The effect of a return on the data that a copy replaces.
fn fate_of_present(copy: &ReturnedVolume) -> &'static str {
    if copy.is_from_backup() {
        "stays as another volume"
    } else if copy.name.starts_with('/') {
        "stays beside it as .moved-ID, also what other programs have written"
    } else {
        "goes to the trash"
    }
}

fn describe(fate: &Fate) -> String {
    match fate {
        Fate::Returns(copy) => {
            format!("returns to {}; its present data {}", origin(copy), fate_of_present(copy))
        }
        Fate::NotSaved => "has no saved copy, and stays as it is".to_owned(),
        Fate::Gone => {
            "had a copy, which is no longer in the trash: see `swarmctl events`".to_owned()
        }
        Fate::Unknown(error) => {
            format!("stays as it is, because its backups cannot be read: {error}")
        }
    }
}
