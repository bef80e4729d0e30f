//! A running build for one platform: its request, its client, and the numbers of its steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use zeroize::Zeroizing;

use crate::client::{Client, Event, StepState, Title};
use crate::error::Error;
use crate::request::BuildRequest;
use crate::resources::BuildResources;

/// Internal steps, such as pulls, are numbered from here on, after those of the Dockerfile.
const INTERNAL_STEPS_OFFSET: u32 = 100_000;
/// The second platform has the steps from 2,000,000, and internal ones from 2,100,000. Callers of
/// the builder number their own steps, such as exports, in the gaps.
const STEP_NUMBERS_PER_PLATFORM: u32 = 2_000_000;
/// Maximum size of a secret in bytes, as in BuildKit.
const SECRET_BYTES_MAX: usize = 500 << 10;

pub(crate) struct Job<'a> {
    pub(crate) resources: &'a Arc<BuildResources>,
    pub(crate) client: &'a dyn Client,
    pub(crate) request: BuildRequest,
    /// Number of the first step that was planned from the Dockerfile.
    pub(crate) first_step: u32,
    next_internal: AtomicU32,
}

impl<'a> Job<'a> {
    /// `platform_index` counts the platforms that were built before.
    pub(crate) fn new(
        resources: &'a Arc<BuildResources>,
        client: &'a dyn Client,
        request: BuildRequest,
        platform_index: u32,
    ) -> Self {
        let first_step = platform_index * STEP_NUMBERS_PER_PLATFORM;
        Self {
            resources,
            client,
            request,
            first_step,
            next_internal: AtomicU32::new(first_step + INTERNAL_STEPS_OFFSET),
        }
    }

    /// A number for a step that has no instruction in the Dockerfile.
    pub(crate) fn next_internal_number(&self) -> u32 {
        self.next_internal.fetch_add(1, Ordering::Relaxed)
    }

    /// Reports the state of a step. With several platforms, the title also names the platform.
    pub(crate) async fn report(&self, step: u32, title: &Title, state: StepState) {
        let mut title = title.clone();
        if !self.request.other_platforms.is_empty()
            && let (Some(platform), Some(position)) = (&self.request.platform, &mut title.position)
        {
            let platform_name = crate::platform::format_platform(platform);
            position.stage = Some(match &position.stage {
                Some(stage) => format!("{platform_name} {stage}"),
                None => platform_name,
            });
        }
        self.client.report(Event::Step { number: step, title, state }).await;
    }

    /// Adds a line to the standard error of a step.
    pub(crate) async fn note(&self, step: u32, line: &str) {
        let bytes = format!("{line}\n").into_bytes();
        self.client.report(Event::Output { step, is_error: true, bytes }).await;
    }

    /// Runs `work`, and reports its start and end as a step.
    pub(crate) async fn run_step<T>(
        &self,
        step: u32,
        title: impl Into<Title>,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let title = title.into();
        self.report(step, &title, StepState::Started).await;
        let result = work.await;
        let state = match &result {
            Ok(_) => StepState::Completed,
            Err(error) => StepState::Failed(failure::chain(error)),
        };
        self.report(step, &title, state).await;
        result
    }

    /// Requests a secret from the client; `None` if it has none with this ID. Refuses large ones.
    pub(crate) async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
        match self.client.secret(id).await.map_err(Error::Client)? {
            Some(value) if value.len() > SECRET_BYTES_MAX => {
                Err(Error::Refused(format!("secret {id} has more than {SECRET_BYTES_MAX} bytes")))
            }
            value => Ok(value),
        }
    }
}
