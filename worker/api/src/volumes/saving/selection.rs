//! Selects the volumes that a save copies into the trash, and the backups that it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use background::on_thread;
use tokio::time::{Instant, sleep};
use volume::Export;

use super::job::Job;
use super::{BUSY_POLL, Omission, Save, Saved, Subject};

/// How long a backup, a move or another deployment may delay the save.
const RESERVATION_WAIT_MAX: Duration = Duration::from_mins(10);

impl Save {
    /// Returns the jobs, the smallest first, and enters the expected results in the report.
    pub(super) async fn select(&mut self) -> Vec<Job> {
        let store = self.store.clone();
        let request = Arc::clone(&self.request);
        let results = on_thread(move || {
            let measure = |name: &str| {
                store.check_saving(name, &request.stack, request.deployer.as_ref())?;
                store.measure(name)
            };
            Vec::from_iter(request.names.iter().map(|name| (name.clone(), measure(name))))
        });
        let mut measured = vec![];
        for (name, result) in results.await {
            match result {
                Ok(content) => measured.extend(content.map(|content| (name, content))),
                Err(error) => self.omit(Subject::Volume(name), error.into()),
            }
        }
        measured.sort_by_key(|(_, content)| content.bytes);
        let with_data: BTreeSet<String> = measured.iter().map(|(name, _)| name.clone()).collect();
        let mut jobs = vec![];
        for (name, content) in measured {
            let saved = Saved { size_bytes: content.bytes, entry: None };
            self.report.results.insert(Subject::Volume(name.clone()), Ok(saved));
            jobs.push(Job::for_trash(name, content, self.request.saved.clone()));
        }
        for (order, uploads) in self.parts.schedules.running() {
            // Only a backup of its own finds out whether new data is too large.
            if order.volumes.is_disjoint(&with_data)
                || !order.unnamed.is_empty()
                || !self.may_pause(&order.volumes)
            {
                continue;
            }
            let subject = Subject::Backup(order.record.name.clone());
            match uploads.try_reserve_owned() {
                _ if !order.settings.needs_copy() => self.omit(subject, Omission::WithoutCopy),
                Ok(upload) => {
                    self.report.results.insert(subject, Ok(Saved::default()));
                    jobs.push(Job::for_backup(order, upload));
                }
                Err(_) => self.omit(subject, Omission::Uploading),
            }
        }
        jobs
    }

    /// A deployer must not pause the containers of other stacks through a backup that they share.
    fn may_pause(&self, volumes: &BTreeSet<String>) -> bool {
        let deployer = self.request.deployer.as_ref();
        let is_own =
            |name: &String| self.store.check_saving(name, &self.request.stack, deployer).is_ok();
        deployer.is_none() || volumes.iter().all(is_own)
    }

    /// Reserves the volumes of the jobs, and leaves out the jobs for which that fails. Two saves
    /// cannot wait for each other, because both take the names in their order.
    pub(super) async fn reserve(&mut self, jobs: &mut Vec<Job>) -> BTreeMap<String, Arc<Export>> {
        let deadline = Instant::now() + RESERVATION_WAIT_MAX;
        let mut exports = BTreeMap::new();
        for name in BTreeSet::from_iter(jobs.iter().flat_map(|job| job.volumes.clone())) {
            match self.begin_saving(&name, deadline).await {
                Ok(export) => drop(exports.insert(name, Arc::new(export))),
                Err(error) => {
                    let omission = Omission::from(error);
                    for job in jobs.extract_if(.., |job| job.volumes.contains(&name)) {
                        self.omit(job.subject, omission.clone());
                    }
                }
            }
        }
        exports
    }

    async fn begin_saving(&self, name: &str, deadline: Instant) -> Result<Export, volume::Error> {
        loop {
            let store = self.store.clone();
            let request = Arc::clone(&self.request);
            let own = name.to_owned();
            let begin = move || store.begin_saving(&own, &request.stack, request.deployer.as_ref());
            match background::blocking(begin).await {
                Err(error)
                    if error.is_temporary()
                        && Instant::now() < deadline
                        && !self.caller_left.is_cancelled() =>
                {
                    sleep(BUSY_POLL).await;
                }
                result => return result,
            }
        }
    }
}
