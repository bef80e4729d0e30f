//! The record of the moment at which the program of a container starts.

use executor::Error;
use types::{TaskId, Timestamp};

use super::Inner;
use crate::records::Record;

impl Inner {
    /// Records that the program is about to start, and returns its sidecar. Blocks.
    pub(super) fn record_start(&self) -> Result<Option<TaskId>, Error> {
        let Some(record) = self.shared.records.get(self.id) else { return Ok(None) };
        let task = self.task();
        let started = Record {
            is_started: true,
            started_at: Timestamp::now(),
            stop_grace: Some(task.spec.container.stop_grace()),
            oom_score: self.shared.oom_score(&task),
            ..record
        };
        let written = self.shared.records.put(self.id, &started);
        written.map_err(|error| Error::Fatal(format!("failed to record the start: {error}")))?;
        Ok(started.sidecar)
    }

    /// When the program was started, if the record has that.
    pub(super) fn started_at(&self) -> Option<Timestamp> {
        let record = self.shared.records.get(self.id)?;
        record.started_at.is_set().then_some(record.started_at)
    }
}
