//! `swarmctl upgrade --finish`: turns on the defaults that an upgrade leaves off.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::{FinishUpgradeRequest, ListBackupsRequest};

use super::Upgrade;

#[boxed::local_future]
pub(super) async fn run(flags: &Upgrade, connection: &Connection) -> Result<(), Error> {
    let backups = connection.control().list_backups(ListBackupsRequest::default()).await?;
    output::line(
        "Once an upgrade is finished, a release only copies the files that have changed.",
    )?;
    if !backups.address.is_empty() && !backups.saves_all {
        output::line("All that services write will be saved every hour, also without a label:")?;
        ctl_client::unnamed_data::print(connection).await?;
    }
    if flags.plan {
        return Ok(());
    }
    let warning = "Afterward, `swarmctl upgrade --rollback` is no longer possible.";
    if !flags.yes && !output::confirm_or_recommend(warning, "--yes").await? {
        return Err(Error::Failed("canceled: nothing was changed".to_owned()));
    }
    connection.control().finish_upgrade(FinishUpgradeRequest {}).await?;
    Ok(output::line("The upgrade is finished.")?)
}
