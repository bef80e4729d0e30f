//! `swarmctl stack events`, whose list the dashboard also shows. It merges the history of a stack,
//! the events of its services and the access logs of the proxies.

use std::ops::RangeInclusive;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use futures::TryFutureExt as _;
use proto::control::list_deployments_request::Of;
use proto::events::WatchRequest;
use report::events::{Weight, sentence};
use types::Timestamp;
use types::route::LoggedRequest;

use super::files::StackName;
use crate::commands::history;
use crate::commands::route::logs::{self, Period};

/// List the deployments, restarts, runs of jobs, and failed and slow requests of a stack by time
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack events shop
  swarmctl stack events --since 2026-01-02T01:00 --until 2026-01-02T03:00 shop

Times are in UTC. Requests have the columns of `swarmctl route logs`.")]
pub(crate) struct Events {
    #[command(flatten)]
    stack: StackName,
    #[command(flatten)]
    period: Period,
}

impl Events {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let period = self.period.range()?;
        let name = self.stack.resolve(host).await?;
        let (lines, errors) = read(&host.connect().await?, &name, period).await?;
        let mut page = String::new();
        for (time, text) in lines {
            let shown_time = logs::show_time(time, Timestamp::now());
            output::push_line(&mut page, format!("{shown_time} {text}"));
        }
        output::write(&page)?;
        Error::join(errors)
    }
}

/// Returns the lines, oldest first and not escaped, and the reasons why some are missing.
pub(crate) async fn read(
    connection: &Connection,
    stack: &str,
    period: RangeInclusive<Timestamp>,
) -> Result<(Vec<(Timestamp, String)>, Vec<Error>), Error> {
    // In the request, 0 means no limit, and the stream only ends at the time `until`.
    let [since, until] = [period.start().0, period.end().0.min(Timestamp::now().0)];
    let request = WatchRequest { since: since.max(1), until: until.max(1), ..Default::default() };
    let events = connection.events();
    let (deployments, views, mut batches) = tokio::try_join!(
        history::deployments(connection, Of::Stack(stack.to_owned())),
        super::all_services(connection, stack),
        events.watch(request).err_into()
    )?;
    let services = || views.iter().map(|view| &view.service);
    let mut lines = vec![];
    for view in deployments {
        let is_service = false;
        let summary = report::changes::summary(&view, is_service);
        lines.push((view.created_at, format!("deployment {}: {summary}", view.number)));
    }
    let mut errors = vec![];
    while let Some(batch) = batches.message().await? {
        errors.extend((batch.missed > 0).then(|| Error::Failed("events are missing".to_owned())));
        for encoded in &batch.events {
            let event = proto::convert::decode_event(encoded)?;
            let (weight, text) = sentence(&event);
            // The start of a task shows when a restart has ended, or a job has begun.
            let matters = weight != Weight::Routine || event.attribute("state.new") == "running";
            if matters && services().any(|service| event.concerns(service)) {
                lines.push((event.time, text));
            }
        }
    }
    if services().any(|service| service.spec.has_routes()) {
        let follow = false;
        let reading = logs::read(connection, "", follow).await?;
        errors.extend(reading.errors);
        for entry in &reading.earlier {
            let LoggedRequest { time, duration, status, service: name, .. } = &entry.request;
            let matters = *status >= 500 || *duration >= LoggedRequest::SLOW;
            if matters && services().any(|service| service.had_name(name, *time)) {
                lines.push((*time, format!("request: {}", entry.describe(""))));
            }
        }
    }
    lines.retain(|(time, _)| period.contains(time));
    lines.sort_by_key(|(time, _)| *time);
    Ok((lines, errors))
}
