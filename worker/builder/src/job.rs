//! A running build for one platform: its request, its client, and the numbers of its steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use zeroize::Zeroizing;

use crate::client::{Client, Event, StepState, Title};
use crate::error::Error;
use crate::request::BuildRequest;
use crate::resources::BuildResources;

/// Offset of the numbers of internal steps, such as pulls, which are not in the plan.
const FIRST_INTERNAL: u32 = 100_000;
/// Distance between the step numbers of two platforms. Callers of the builder number their own
/// steps, such as exports, in the gaps.
const PLATFORM_STEPS: u32 = 2_000_000;
/// Maximum size of a secret in bytes, as in BuildKit.
const SECRET_BYTES_MAX: usize = 500 << 10;

pub(crate) struct Job<'a> {
    pub(crate) resources: &'a Arc<BuildResources>,
    pub(crate) client: &'a dyn Client,
    pub(crate) request: BuildRequest,
    /// Number of the first step of the plan.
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
        let first_step = platform_index * PLATFORM_STEPS;
        Self {
            resources,
            client,
            request,
            first_step,
            next_internal: AtomicU32::new(first_step + FIRST_INTERNAL),
        }
    }

    /// A number for a step that is not in the plan.
    pub(crate) fn next_internal_number(&self) -> u32 {
        self.next_internal.fetch_add(1, Ordering::Relaxed)
    }

    /// Reports the state of a step. With several platforms, the title also names the platform.
    pub(crate) async fn report(&self, number: u32, title: &Title, state: StepState) {
        let mut title = title.clone();
        if !self.request.other_platforms.is_empty()
            && let (Some(platform), Some(position)) = (&self.request.platform, &mut title.position)
        {
            let platform = crate::platform::format_platform(platform);
            position.stage = Some(match &position.stage {
                Some(stage) => format!("{platform} {stage}"),
                None => platform,
            });
        }
        self.client.report(Event::Step { number, title, state }).await;
    }

    /// Adds a line to the standard error of a step.
    pub(crate) async fn note(&self, step: u32, line: &str) {
        let bytes = format!("{line}\n").into_bytes();
        self.client.report(Event::Output { step, is_error: true, bytes }).await;
    }

    /// Runs `work`, and reports its start and end as a step.
    pub(crate) async fn run_step<T>(
        &self,
        number: u32,
        title: impl Into<Title>,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let title = title.into();
        self.report(number, &title, StepState::Started).await;
        let result = work.await;
        let state = match &result {
            Ok(_) => StepState::Completed,
            Err(error) => StepState::Failed(failure::chain(error)),
        };
        self.report(number, &title, state).await;
        result
    }

    pub(crate) async fn secret(&self, id: &str) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
        match self.client.secret(id).await.map_err(Error::Client)? {
            Some(value) if value.len() > SECRET_BYTES_MAX => {
                Err(Error::Refused(format!("secret {id} has more than {SECRET_BYTES_MAX} bytes")))
            }
            value => Ok(value),
        }
    }
}
