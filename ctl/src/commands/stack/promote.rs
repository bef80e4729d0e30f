//! `swarmctl stack promote`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::control::promote_request::Of as PromoteTarget;
use types::ChangePlan;
use types::change_plan::{ObjectEffect, ObjectPlan};

use super::files::StackName;
use super::progress::WaitFlags;
use crate::commands::service::Operation;
use crate::commands::service::promote::promote;

/// Continue all updates of a stack that wait at a step
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack promote shop
  swarmctl stack promote --all --wait shop")]
pub(crate) struct Promote {
    #[command(flatten)]
    stack: StackName,
    /// Skip all remaining steps of the updates that are not paused
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Promote {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let name = self.stack.resolve(host).await?;
        let connection = host.connect().await?;
        let target = PromoteTarget::Stack(name.clone());
        let promoted = promote(&connection, target, self.all).await?;
        // `WaitFlags::wait` waits for the services that a `ChangePlan` changes. A promotion returns
        // no such plan, so one is made from the promoted services.
        let objects = promoted.into_iter().map(|service| ObjectPlan {
            kind: "service".to_owned(),
            name: service.spec.name,
            effect: ObjectEffect::Update,
            fields: vec![],
        });
        let plan = ChangePlan { objects: objects.collect(), ..ChangePlan::default() };
        self.wait.wait(&connection, &name, &plan, Operation::Update).await
    }
}
