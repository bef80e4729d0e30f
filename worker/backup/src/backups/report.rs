//! Sends the results of backups to a manager, and renews the leases of tasks with `failover`.
//!
//! The managers rely on a lease once they have stored it. So the shim gets each lease before the
//! request, and the response only extends it, counted from the time before the request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use agent::ManagerDialer;
use proto::backups::ReportRequest;
use proto::backups::backups_client::BackupsClient;
use runtime::{Container, Runtime, boot_time_ms};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::TaskId;
use types::backup::{Lease, LogReport, SlotResult, Subject, TestResult};

use super::{Notices, changed};

/// A lease lasts at least twelve such periods.
const RENEWAL_PERIOD: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The latest results of this node.
#[derive(Clone, Default)]
pub(super) struct Reports {
    /// Rises with each change.
    pub(super) serial: u64,
    pub(super) slots: BTreeMap<Subject, SlotResult>,
    pub(super) tests: Vec<TestResult>,
    pub(super) logs: BTreeMap<Subject, LogReport>,
}

pub(super) struct Reporter {
    pub(super) runtime: Runtime,
    pub(super) notices: Notices,
    pub(super) dialer: Arc<dyn ManagerDialer>,
    pub(super) reports: watch::Receiver<Reports>,
    pub(super) confirmed: watch::Sender<u64>,
    /// The manager that has last responded.
    pub(super) manager: Option<BackupsClient>,
}

impl Reporter {
    pub(super) async fn run(mut self) {
        let mut unlimited = BTreeSet::new();
        loop {
            let leases =
                self.notices.borrow_and_update().as_ref().map(|notice| notice.leases.clone());
            let (ended, limited): (Vec<Lease>, Vec<Lease>) =
                leases.iter().flatten().partition(|lease| lease.duration.is_zero());
            for lease in ended.iter().filter(|lease| !unlimited.contains(&lease.task)) {
                if let Some(container) = self.container(lease.task).await {
                    // This only fails if the container has ended or its shim hangs.
                    drop(timeout(CALL_TIMEOUT, container.renew_lease(None)).await);
                }
            }
            unlimited = ended.iter().map(|lease| lease.task).collect();

            let reports = self.reports.borrow_and_update().clone();
            let has_news = reports.serial != *self.confirmed.borrow();
            let delay = if !has_news && limited.is_empty() {
                None
            } else if Box::pin(self.report(reports, &limited)).await {
                (!limited.is_empty()).then_some(RENEWAL_PERIOD)
            } else {
                Some(RETRY_PAUSE)
            };
            let notices = &mut self.notices;
            let other_leases = async {
                while notices.borrow_and_update().as_ref().map(|notice| &notice.leases)
                    == leases.as_ref()
                {
                    changed(notices).await;
                }
            };
            tokio::select! {
                () = other_leases => {}
                Ok(()) = self.reports.changed() => {}
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            }
        }
    }

    async fn container(&self, task: TaskId) -> Option<Container> {
        timeout(CALL_TIMEOUT, self.runtime.attach(task.as_str())).await.ok()?.ok()?
    }

    /// Returns whether a manager has responded.
    async fn report(&mut self, reports: Reports, leases: &[Lease]) -> bool {
        let start_ms = boot_time_ms();
        let mut enforced = vec![];
        for lease in leases {
            let end_ms =
                start_ms.saturating_add(lease.duration.as_millis().try_into().unwrap_or(u64::MAX));
            // If this fails, `doctor` shows that the task has no lease.
            if let Some(container) = self.container(lease.task).await
                && let Ok(Ok(())) = timeout(CALL_TIMEOUT, container.limit_lease(end_ms)).await
            {
                enforced.push((lease, container, end_ms));
            }
        }
        let request = ReportRequest {
            results: reports.slots.values().map(Into::into).collect(),
            tests: reports.tests.iter().map(Into::into).collect(),
            logs: reports.logs.values().map(Into::into).collect(),
            leases: enforced.iter().map(|(lease, ..)| (*lease).into()).collect(),
        };
        let Some(renewed) = self.call(&request).await else { return false };
        for (lease, container, end_ms) in enforced {
            if renewed.iter().any(|task| task == lease.task.as_str()) {
                // The container may have ended meanwhile.
                drop(timeout(CALL_TIMEOUT, container.renew_lease(Some(end_ms))).await);
            }
        }
        self.confirmed.send_replace(reports.serial);
        true
    }

    /// Tries the managers until one responds. Returns the tasks whose leases it has renewed.
    async fn call(&mut self, request: &ReportRequest) -> Option<Vec<String>> {
        let addrs = self.notices.borrow().as_ref()?.managers.clone();
        let mut addrs = addrs.into_iter();
        loop {
            let client = match self.manager.take() {
                Some(client) => client,
                None => match timeout(CALL_TIMEOUT, self.dialer.dial(&addrs.next()?)).await {
                    Ok(Ok(channel)) => BackupsClient::new(channel),
                    Ok(Err(_)) | Err(_) => continue,
                },
            };
            if let Ok(Ok(response)) = timeout(CALL_TIMEOUT, client.report(request.clone())).await {
                self.manager = Some(client);
                return Some(response.renewed);
            }
        }
    }
}
