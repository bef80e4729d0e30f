//! Runs a build for a client.

use std::collections::BTreeSet;

use dockerfile::Lines;
use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use worker_api::builds::{self as builder, Event, StepState};
use worker_api::images::ImageId;

use super::client::{Archive, Caller, IGNORE_FILE, text_or_empty};
use super::delivery::{self, Delivered, Delivery};
use super::directory::{Directory, text_of};
use super::messages::Backend;
use super::options::{MAIN_CONTEXT, Options};
use super::session::Session;
use crate::api::Parts;

/// Maximum number of events that wait for the client.
pub(crate) const EVENTS_MAX: usize = 64;
// Progress steps that load the Dockerfile and export results, numbered far above the builder's.
pub(super) const EXPORT_STEP: u32 = u32::MAX;
pub(super) const LOAD_STEP: u32 = u32::MAX - 1;
pub(super) const CACHE_STEP: u32 = u32::MAX - 2;

pub(crate) struct Job {
    pub(crate) options: Options,
    /// ID of the connection on which the client offers files and secrets; empty if it has none.
    pub(crate) session: String,
    /// The build context, if it is the body of the request.
    pub(crate) archive: Option<Archive>,
    /// The destinations of the result. Without any, the build only fills the cache.
    pub(crate) outputs: Vec<Backend>,
}

/// The result of a build, with the Dockerfile from which clients print excerpts.
pub(crate) struct Outcome {
    pub(crate) dockerfile_name: String,
    pub(crate) dockerfile: Vec<u8>,
    pub(crate) result: Result<Delivered, Failure>,
}

pub(crate) struct Failure {
    pub(crate) message: String,
    /// The lines of the Dockerfile that have caused the failure.
    pub(crate) lines: Option<Lines>,
    /// The exit code, if the program of a step has failed.
    pub(crate) exit_code: Option<i32>,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, lines: None, exit_code: None }
    }
}

impl From<builder::Error> for Failure {
    fn from(error: builder::Error) -> Self {
        Self { message: failure::chain(&error), lines: error.lines(), exit_code: error.exit_code() }
    }
}

impl Job {
    /// Builds and delivers the image, with progress in `events`. Dropping the future cancels it.
    pub(crate) async fn run(mut self, api: &Parts, events: mpsc::Sender<Event>) -> Outcome {
        let dockerfile_name = self.options.request.dockerfile_path.clone();
        let mut caller = Caller {
            session: None,
            directories: std::mem::take(&mut self.options.directories),
            main_ignore_text: String::new(),
            events,
            state: Mutex::default(),
        };
        let result = Box::pin(self.build(api, &mut caller)).await;
        let dockerfile = std::mem::take(&mut caller.state.lock().dockerfile);
        Outcome { dockerfile_name, dockerfile, result }
    }

    async fn build(mut self, api: &Parts, caller: &mut Caller) -> Result<Delivered, Failure> {
        let has_session = !self.session.is_empty();
        delivery::check_and_add_names(&self.outputs, &mut self.options.request, has_session)?;
        caller.state.lock().archive = self.archive.take();
        if has_session {
            let arrived = api.builds.sessions.wait_for(&self.session).await;
            let session = arrived.map_err(|status| text_of(&status))?;
            let path = &self.options.request.dockerfile_path;
            let title = format!("[internal] load build definition from {path}");
            let events = caller.events.clone(); // Loading borrows `caller` mutably.
            step(&events, LOAD_STEP, title, self.load_inputs(&session, caller)).await?;
            caller.session = Some(session);
        }
        // The delivery removes a result that the node does not keep, unless it existed before.
        let earlier_images: BTreeSet<ImageId> = api.machine.images.ids().into_iter().collect();
        let request = self.options.request.clone();
        let built = api.builder()?.build(request, &*caller).await?;
        let delivery = Delivery {
            api,
            caller: &*caller,
            options: &self.options,
            outputs: &self.outputs,
            built,
        };
        Ok(Box::pin(delivery.run(earlier_images)).await?)
    }

    /// Gets the Dockerfile and its `.dockerignore` file, or the archive that has them.
    async fn load_inputs(&mut self, session: &Session, caller: &mut Caller) -> Result<(), String> {
        if let Some(path) = &self.options.archive_url_path {
            let parts = session.receive_archive(path).await.map_err(|status| text_of(&status))?;
            let chunks = parts.map_ok(|part| part.data.into()).map_err(|status| text_of(&status));
            caller.state.lock().archive = Some(chunks.boxed());
        }
        let Some(directory) = &self.options.dockerfile_directory else { return Ok(()) };
        let request = &mut self.options.request;
        let path = &request.dockerfile_path;
        let mut text = Directory::read_file(session, directory, path).await?;
        // As in BuildKit, the default name may also be in lower case.
        if text.is_none() && path == "Dockerfile" {
            text = Directory::read_file(session, directory, "dockerfile").await?;
        }
        let missing =
            || format!("failed to read dockerfile: open {path}: no such file or directory");
        request.dockerfile = text.ok_or_else(missing)?;
        caller.state.lock().dockerfile.clone_from(&request.dockerfile);
        if request.context == builder::ContextSource::Files {
            // `<Dockerfile>.dockerignore` takes precedence over the file in the main context.
            let mut ignore =
                Directory::read_file(session, directory, &format!("{path}{IGNORE_FILE}")).await?;
            if ignore.is_none() {
                let main_context = &caller.directories[MAIN_CONTEXT];
                ignore = Directory::read_file(session, main_context, IGNORE_FILE).await?;
            }
            caller.main_ignore_text = text_or_empty(ignore);
            request.ignore.clone_from(&caller.main_ignore_text);
        }
        Ok(())
    }
}

/// Runs `work`, and reports it as a step with this number and title if the client still listens.
pub(super) async fn step(
    events: &mpsc::Sender<Event>,
    number: u32,
    title: String,
    work: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let event = |state| Event::Step { number, title: title.clone().into(), state };
    drop(events.send(event(StepState::Started)).await);
    let result = work.await;
    let state = result.clone().map_or_else(StepState::Failed, |()| StepState::Completed);
    drop(events.send(event(state)).await);
    result
}
