//! `swarmctl stack copy`

use std::collections::BTreeSet;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::consent;
use ctl_client::error::Error;
use ctl_client::output;
use types::deployment::ReturnedVolume;
use types::risk::RiskKinds;
use types::stack::saving::SavePlan;
use types::volume_view::VolumeView;

use super::data::{DataReturn, from_backup};
use super::ending::{Achieved, Waiting, print_result};
use super::saving::{SaveData, Tense};
use crate::commands::backup::ls;
use crate::commands::service::Operation;

/// Replace the data of a stack with that of another one
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack copy shop shop-staging
  swarmctl stack copy --snapshot --yes shop shop-staging

The source keeps running. The target stops, its data goes to the trash, and it stays closed until
the job of its setting x-swarm.after-copy has masked the copy.")]
pub(crate) struct CopyData {
    /// The stack that has the data
    from: String,
    /// The stack whose data is replaced
    to: String,
    /// Take the latest backups of the source, instead of fresh copies
    #[arg(long)]
    snapshot: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    waiting: Waiting,
}

impl CopyData {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let Self { from, to, .. } = &self;
        let connection = host.connect().await?;
        let mut planned = DataReturn::new(&connection, to, Some(from));
        planned.request_plan().await?;
        let plan = &planned.rollback.plan;
        // The previous release ignores the source, and plans a rollback.
        let needed = plan.saving.as_ref().ok_or_else(|| {
            Error::Failed("the managers cannot copy a stack yet: run `swarmctl upgrade`".to_owned())
        })?;
        plan.target.iter().chain(&plan.placement).try_for_each(output::line)?;
        output::warnings(&plan.warnings_and_risks());
        let kinds = RiskKinds::unaccepted(&plan.risks);
        if !kinds.0.is_empty() && !consent::confirm(&kinds).await {
            let problem =
                "nothing was copied: remove the risk that the warnings name, or accept it";
            return Err(Error::Failed(format!("{problem} with --accept {kinds}")));
        }
        if !self.yes
            && !output::confirm_or_recommend("The target is unavailable meanwhile.", "--yes")
                .await?
        {
            return Err(Error::Failed("canceled: nothing was changed".to_owned()));
        }
        let copies = if self.snapshot {
            latest_backups(&connection, needed, &planned.rollback.volumes).await?
        } else {
            fresh_copies(&connection, from, needed).await?
        };
        let accepting =
            connection.clone().accepting(RiskKinds(&kinds.0 | &connection.accepted().0));
        let changes = planned.with_copies(&accepting, &copies).run().await?;
        let Some(flags) = self.waiting.flags(to) else { return Ok(()) };
        if let Err(error) = Box::pin(flags.wait(&connection, to, &changes, Operation::Update)).await
        {
            let advice = format!(
                "Stack {to} has the copy. If its job has not masked that, it stays closed."
            );
            return Err(Error::Several(vec![error, Error::Advice(advice)]));
        }
        print_result(&connection, to, Some(Achieved::Copy), &BTreeSet::new()).await
    }
}

async fn fresh_copies(
    connection: &Connection,
    stack: &str,
    needed: &SavePlan,
) -> Result<Vec<ReturnedVolume>, Error> {
    let saved = SaveData::Usual.save(connection, stack, Some(needed), Tense::Done).await;
    saved.line(Tense::Done).map(output::line).transpose()?;
    if saved.has_failure {
        let problem = "nothing was copied: remove that cause, or take the backups with --snapshot";
        return Err(Error::Failed(problem.to_owned()));
    }
    Ok(saved.copies)
}

async fn latest_backups(
    connection: &Connection,
    needed: &SavePlan,
    views: &[VolumeView],
) -> Result<Vec<ReturnedVolume>, Error> {
    let mut copies = vec![];
    for data in &needed.data {
        let view = views.iter().find(|view| view.name == data.name && view.node == data.node());
        let mut found = None;
        for (view, owner) in
            view.iter().flat_map(|view| view.owners.iter().map(move |own| (view, own)))
        {
            if found.is_none() && view.saved_at.is_some() {
                let mut snapshots = ls::snapshots(connection, &owner.service_name).await?;
                snapshots.retain(|snapshot| !snapshot.is_incomplete && !snapshot.is_foreign);
                found = from_backup(view, &owner.service_name, &owner.slots, &snapshots);
            }
        }
        copies.push(found.ok_or_else(|| {
            Error::Failed(format!("{} has no backup of a volume: omit --snapshot", data.name))
        })?);
    }
    Ok(copies)
}
