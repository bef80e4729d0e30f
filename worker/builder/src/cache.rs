//! The build cache: results of earlier steps, by cache key.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use image::{ImageStore, LayerPin};
use oci::Digest;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use types::Timestamp;

use crate::error::Error;

/// Maximum number of results, and of selections. The least recently used results are removed.
const STEPS_MAX: usize = 10_000;
/// Results that no build has used for these 60 days are removed.
const UNUSED_MAX: Duration = Duration::from_hours(60 * 24);
const RESULTS_FILE: &str = "steps.json";

/// The layer that a step has produced, with the time for its entry in the image history.
#[derive(Clone, Debug)]
pub(crate) struct StepResult {
    pub(crate) layer: LayerPin,
    pub(crate) created: Timestamp,
}

/// A result as it is stored in [`RESULTS_FILE`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    layer: Digest,
    created: Timestamp,
    used: Timestamp,
}

#[derive(Clone, Debug)]
struct CachedStep {
    result: StepResult,
    last_used: Timestamp,
}

/// Results by cache key, shared by clones. Their layers stay even if no image has them.
#[derive(Clone)]
pub(crate) struct StepCache {
    path: PathBuf,
    images: ImageStore,
    steps: Arc<Mutex<BTreeMap<Digest, CachedStep>>>,
    /// A lock for the key of each running step. Other steps with this key wait for its result.
    running: Arc<Mutex<BTreeMap<Digest, Arc<tokio::sync::Mutex<()>>>>>,
    /// Saves reading the same files again. The key is a digest of the source and the patterns of a
    /// `COPY`, and the value is the digest of the files that they select.
    selections: Arc<Mutex<BTreeMap<Digest, Digest>>>,
}

impl StepCache {
    /// Reads the results whose layers still exist.
    pub(crate) fn open(directory: &Path, images: ImageStore) -> Self {
        let path = directory.join(RESULTS_FILE);
        // An unreadable or damaged file counts as an empty cache: the steps run again.
        let json = std::fs::read(&path).unwrap_or_default();
        let records: BTreeMap<Digest, Record> = serde_json::from_slice(&json).unwrap_or_default();
        let steps = records.into_iter().filter_map(|(key, record)| {
            let result =
                StepResult { layer: images.pin_layer(record.layer)?, created: record.created };
            Some((key, CachedStep { result, last_used: record.used }))
        });
        Self {
            steps: Arc::new(Mutex::new(steps.collect())),
            running: Arc::default(),
            selections: Arc::default(),
            path,
            images,
        }
    }

    pub(crate) fn images(&self) -> &ImageStore {
        &self.images
    }

    /// Returns a result, and marks it as used now.
    pub(crate) fn get(&self, key: Digest) -> Option<StepResult> {
        let mut steps = self.steps.lock();
        let step = steps.get_mut(&key)?;
        step.last_used = Timestamp::now();
        Some(step.result.clone())
    }

    pub(crate) fn put(&self, key: Digest, result: StepResult) {
        let now = Timestamp::now();
        let mut steps = self.steps.lock();
        steps.insert(key, CachedStep { result, last_used: now });
        let removed = evict(&mut steps, |step| step.last_used, now);
        drop(steps);
        // Dropping results removes their layers, which is too slow to do under the lock.
        drop(removed);
    }

    /// Waits until no other step with this key runs. Later ones wait until the guard is dropped.
    pub(crate) async fn lock_key(&self, key: Digest) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = {
            let mut running = self.running.lock();
            // A lock that only the map refers to is neither held nor awaited by a step.
            running.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(running.entry(key).or_default())
        };
        lock.lock_owned().await
    }

    pub(crate) fn selection(&self, key: Digest) -> Option<Digest> {
        self.selections.lock().get(&key).copied()
    }

    /// Records a selection. At the limit, all are forgotten, because they can be computed again.
    pub(crate) fn put_selection(&self, key: Digest, content: Digest) {
        let mut selections = self.selections.lock();
        if selections.len() > STEPS_MAX {
            selections.clear();
        }
        selections.insert(key, content);
    }

    /// Writes the results to disk. Blocks.
    pub(crate) fn save(&self) -> Result<(), Error> {
        let steps = self.steps.lock();
        let mut records = BTreeMap::new();
        for (key, CachedStep { result, last_used }) in steps.iter() {
            let layer = result.layer.digest();
            records.insert(*key, Record { layer, created: result.created, used: *last_used });
        }
        drop(steps);
        let json = serde_json::to_vec(&records).expect("digests and numbers become JSON");
        // The file is not synced, because a crash of the machine loses the layers as well.
        files::replace_volatile(&self.path, &json)
            .map_err(|error| Error::file("write", &self.path, error))
    }

    pub(crate) fn count(&self) -> usize {
        self.steps.lock().len()
    }

    /// Forgets results, least recently used first. `is_enough` receives the last use of each, and
    /// stops the removal with true. Their layers are removed unless an image contains them.
    pub(crate) fn reclaim(&self, is_enough: &dyn Fn(Timestamp) -> bool) -> Result<(), Error> {
        let mut by_last_use: Vec<_> =
            self.steps.lock().iter().map(|(key, step)| (step.last_used, *key)).collect();
        by_last_use.sort_unstable();
        let mut has_changed = false;
        for (_, key) in by_last_use.into_iter().take_while(|(used, _)| !is_enough(*used)) {
            // The result is dropped after the lock, because removing its layer is slow.
            let _removed = self.steps.lock().remove(&key);
            has_changed = true;
        }
        if has_changed { self.save() } else { Ok(()) }
    }
}

/// Takes out the steps that have expired, and then the least recently used ones above the limit.
fn evict<T>(
    steps: &mut BTreeMap<Digest, T>,
    last_use: fn(&T) -> Timestamp,
    now: Timestamp,
) -> Vec<T> {
    let expired = steps.extract_if(.., |_, step| now.since(last_use(step)) > UNUSED_MAX);
    let mut removed: Vec<T> = expired.map(|(_, step)| step).collect();
    while steps.len() > STEPS_MAX {
        let oldest = steps.iter().min_by_key(|(_, step)| last_use(step)).map(|(key, _)| *key);
        removed.extend(oldest.and_then(|key| steps.remove(&key)));
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_keeps_10_000_steps_for_60_days() {
        // Each step is just the second of its last use.
        let mut steps =
            (1..=10_001_u64).map(|used| (Digest::of(&used.to_be_bytes()), used)).collect();
        let mut evict_at = |secs| {
            evict(&mut steps, |used| Timestamp::from_secs(*used), Timestamp::from_secs(secs))
        };
        let sixty_days = 60 * 24 * 3600;
        assert_eq!(evict_at(10_001), [1]);
        assert!(evict_at(2 + sixty_days).is_empty());
        assert_eq!(evict_at(3 + sixty_days), [2]);
    }

    #[test]
    fn steps_of_earlier_versions_are_read() {
        for (release, dir) in stored::copies(&["manager/state/worker/builds/steps.json"]) {
            let json = std::fs::read(dir.path().join(RESULTS_FILE)).unwrap();
            let records: BTreeMap<Digest, Record> = serde_json::from_slice(&json).expect(&release);
            let original = serde_json::from_slice(&json).unwrap();
            let lost = stored::lost_fields(&original, &serde_json::to_value(records).unwrap(), &[]);
            assert!(lost.is_empty(), "{release}: {lost:?}");
        }
    }
}
