//! The destinations of a container's output.

use std::sync::Arc;

use background::blocking;
use executor::Error;

use super::{Preparation, Resource};
use crate::plan;

pub(super) struct Log;

#[boxed::future]
impl Resource for Log {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let shared = Arc::clone(&preparation.shared);
        let task = Arc::clone(&preparation.task);
        let image = preparation.image.clone();
        let mut plan = std::mem::take(&mut preparation.plan);
        let planned = blocking(move || {
            let log = plan::log(&mut plan, &task, shared.node(), &image, &shared.log_driver)?;
            Ok::<_, Error>((plan, log))
        });
        (preparation.plan, preparation.record.log) = planned.await?;
        Ok(())
    }
}
