//! Selects the volumes that a save copies into the trash, and the backups that it starts.

use std::collections::BTreeSet;
use std::sync::Arc;

use background::on_thread;
use volume::{Cost, Measurement};

use super::job::Job;
use super::{Omission, Save, Subject};

impl Save {
    /// Returns the jobs, the cheapest first, and enters the expected results in the report.
    pub(super) async fn select(&mut self) -> Vec<Job> {
        let mut measured = vec![];
        for (name, result) in self.measure().await {
            match result {
                Ok(Some(measurement)) => measured.push((name, measurement)),
                Ok(None) => {}
                Err(error) => self.omit(Subject::Volume(name), error.into()),
            }
        }
        let with_data: BTreeSet<String> = measured.iter().map(|(name, _)| name.clone()).collect();
        let mut jobs = vec![];
        for (name, result) in within_limit(measured, self.limits.cost) {
            if let Ok(measurement) = &result {
                jobs.push(Job::for_trash(name.clone(), measurement.cost));
            }
            let size = result.map(|measurement| measurement.size_bytes);
            self.report.results.insert(Subject::Volume(name), size);
        }
        for (order, uploads) in self.parts.schedules.running() {
            if order.volumes.is_disjoint(&with_data) || !self.may_pause(&order.volumes) {
                continue;
            }
            let subject = Subject::Backup(order.record.name.clone());
            match uploads.try_reserve_owned() {
                _ if !order.settings.needs_copy() => self.omit(subject, Omission::WithoutCopy),
                Ok(upload) => {
                    self.report.results.insert(subject, Ok(0));
                    jobs.push(Job::for_backup(order, upload));
                }
                Err(_) => self.omit(subject, Omission::Uploading),
            }
        }
        jobs
    }

    async fn measure(&self) -> Vec<(String, Result<Option<Measurement>, volume::Error>)> {
        let store = self.store.clone();
        let request = Arc::clone(&self.request);
        let limit = self.limits.cost;
        on_thread(move || {
            let measure = |name: &str| {
                let volume = store.check_saving(name, &request.stack, request.deployer.as_ref())?;
                store.measure(&volume, limit)
            };
            request.names.iter().map(|name| (name.clone(), measure(name))).collect()
        })
        .await
    }

    /// A deployer must not pause the containers of other stacks through a backup that they share.
    fn may_pause(&self, volumes: &BTreeSet<String>) -> bool {
        let deployer = self.request.deployer.as_ref();
        let is_own =
            |name: &String| self.store.check_saving(name, &self.request.stack, deployer).is_ok();
        deployer.is_none() || volumes.iter().all(is_own)
    }
}

/// Takes the smallest volumes, as long as their sum stays within the limit.
fn within_limit(
    mut volumes: Vec<(String, Measurement)>,
    limit: Cost,
) -> Vec<(String, Result<Measurement, Omission>)> {
    volumes.sort_by_key(|(_, measurement)| measurement.cost);
    let mut sum = Cost::default();
    let decide = |(name, measurement): (String, Measurement)| {
        let total = sum + measurement.cost;
        if total.bytes > limit.bytes {
            return (name, Err(Omission::TooLarge));
        }
        if total.files > limit.files {
            return (name, Err(Omission::TooManyFiles));
        }
        sum = total;
        (name, Ok(measurement))
    };
    volumes.into_iter().map(decide).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smallest_volumes_are_taken_until_the_limit() {
        for (costs, expected) in [
            (&[(10, 10)][..], "0"),
            (&[(11, 1)], "0: over 2 GiB"),
            (&[(1, 11)], "0: over 50,000 files"),
            (&[(7, 1), (2, 1), (3, 1)], "1, 2, 0: over 2 GiB"),
            (&[(1, 20), (9, 1)], "0: over 50,000 files, 1"),
        ] {
            let volumes = costs.iter().enumerate().map(|(number, &(bytes, files))| {
                (number.to_string(), Measurement { cost: Cost { bytes, files }, size_bytes: 99 })
            });
            let results = within_limit(volumes.collect(), Cost { bytes: 10, files: 10 });
            let texts = results.into_iter().map(|(name, result)| match result {
                Ok(_) => name,
                Err(omission) => format!("{name}: {omission}"),
            });
            assert_eq!(Vec::from_iter(texts).join(", "), expected);
        }
    }
}
