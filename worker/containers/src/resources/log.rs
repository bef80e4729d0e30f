//! The destinations of a container's output.

use std::sync::Arc;

use background::blocking;
use executor::Error;
use runtime::Container;

use super::{Preparation, Resource};
use crate::kept_logs::write_origin;
use crate::plan::plan_log;

/// Adds the log driver to the settings of a container, and marks its log as that of the task.
pub(super) struct Log;

#[boxed::future]
impl Resource for Log {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let shared = Arc::clone(&preparation.shared);
        let task = Arc::clone(&preparation.task);
        let image = preparation.image_config.clone();
        let image_id = preparation.record.image.map(|id| id.to_string()).unwrap_or_default();
        // The settings move to a blocking thread, which may resolve the name of a syslog server.
        let mut plan = std::mem::take(&mut preparation.plan);
        let (plan_with_log, log_settings) = blocking(move || {
            let settings =
                plan_log(&mut plan, &task, shared.node(), &image, &image_id, &shared.log_driver)?;
            Ok::<_, Error>((plan, settings))
        })
        .await?;
        preparation.plan = plan_with_log;
        preparation.record.log = log_settings;
        Ok(())
    }

    async fn connect(
        &self,
        preparation: &mut Preparation,
        container: &Container,
    ) -> Result<(), Error> {
        let task = Arc::clone(&preparation.task);
        let log_dir = container.log_dir();
        blocking(move || write_origin(&task, &log_dir)).await;
        Ok(())
    }
}
