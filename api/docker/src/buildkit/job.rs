//! Runs a build for a client, and delivers its result.

use std::collections::BTreeSet;
use std::sync::Mutex;

use dockerfile::Lines;
use futures::StreamExt as _;
use tokio::sync::mpsc;
use worker_api::builds::{self as builder, Builder, Event, StepState};
use worker_api::images::ImageId;

use super::client::{Archive, Caller, IGNORE, lossy};
use super::directory::{Directory, reason};
use super::export;
use super::messages::Typed;
use super::options::{self, Options};
use super::session::Session;
use crate::api::Parts;

/// Maximum number of events that wait for the client.
pub(crate) const EVENTS_MAX: usize = 64;
/// Numbers of the steps before and after those of the builder.
pub(super) const LOAD_STEP: u32 = u32::MAX - 1;
const EXPORT_STEP: u32 = u32::MAX;

/// A build that a client has requested.
pub(crate) struct Job {
    pub(crate) options: Options,
    /// ID of the client's session, or empty.
    pub(crate) session: String,
    pub(crate) archive: Option<Archive>,
    /// Where the result goes. Without any, only the cache has it.
    pub(crate) outputs: Vec<Typed>,
}

/// The end of a build.
pub(crate) struct Outcome {
    pub(crate) dockerfile_name: String,
    pub(crate) dockerfile: Vec<u8>,
    /// The image, if the node keeps it.
    pub(crate) result: Result<Option<ImageId>, Failure>,
}

pub(crate) struct Failure {
    pub(crate) message: String,
    pub(crate) lines: Option<Lines>,
    /// That of the program that has failed.
    pub(crate) exit_code: Option<i32>,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self {
            message,
            lines: None,
            exit_code: None,
        }
    }
}

impl From<builder::Error> for Failure {
    fn from(error: builder::Error) -> Self {
        Self {
            message: failure::chain(&error),
            lines: error.lines(),
            exit_code: error.exit_code(),
        }
    }
}

impl Parts {
    pub(crate) fn builder(&self) -> Result<&Builder, String> {
        self.machine.builds.builder().map_err(|error| error.message)
    }
}

impl Job {
    /// Dropping the future cancels the build.
    pub(crate) async fn run(mut self, api: &Parts, events: mpsc::Sender<Event>) -> Outcome {
        let dockerfile_name = self.options.request.dockerfile_path.clone();
        let mut caller = Caller {
            session: None,
            directories: std::mem::take(&mut self.options.directories),
            ignore: String::new(),
            events,
            state: Mutex::default(),
        };
        let result = Box::pin(self.build(api, &mut caller)).await;
        let dockerfile = std::mem::take(&mut caller.state().dockerfile);
        Outcome {
            dockerfile_name,
            dockerfile,
            result,
        }
    }

    async fn build(mut self, api: &Parts, caller: &mut Caller) -> Result<Option<ImageId>, Failure> {
        let is_kept = self.check_outputs()?;
        caller.state().archive = self.archive.take();
        if !self.session.is_empty() {
            let session = api.builds.sessions.find(&self.session).await;
            let session = session.map_err(|it| reason(&it))?;
            let title = format!(
                "[internal] load build definition from {}",
                self.options.request.dockerfile_path
            );
            let events = caller.events.clone();
            step(&events, LOAD_STEP, title, self.load(&session, caller)).await?;
            caller.session = Some(session);
        }
        let known: BTreeSet<ImageId> = api.machine.images.ids().into_iter().collect();
        let names = self.options.request.names.clone();
        let Some(image) = api
            .builder()?
            .build(self.options.request, caller)
            .await?
            .image
        else {
            return Ok(None);
        };
        let title = if is_kept {
            "exporting to image"
        } else {
            "exporting to client"
        };
        let exporting = async {
            for (number, output) in self.outputs.iter().enumerate() {
                if let Some(session) = caller.session.as_ref().filter(|_| !is_image(output)) {
                    export::send(api, session, image, number, output.kind == "local").await?;
                }
            }
            let names = names
                .iter()
                .map(|name| format!("naming to {}\n", name.canonical()));
            let lines = [format!("writing image {image}\n")]
                .into_iter()
                .chain(names);
            let bytes = lines.collect::<String>().into_bytes();
            if is_kept {
                drop(
                    caller
                        .events
                        .send(Event::Output {
                            step: EXPORT_STEP,
                            is_error: false,
                            bytes,
                        })
                        .await,
                );
            }
            Ok(())
        };
        let exported = match self.outputs.is_empty() {
            true => Ok(()),
            false => step(&caller.events, EXPORT_STEP, title.to_owned(), exporting).await,
        };
        if !is_kept && !known.contains(&image) {
            let images = &api.machine.images;
            let pruned = images.prune(false, move |id| *id == image).await;
            pruned.map_err(|error| error.message)?;
        }
        exported?;
        Ok(is_kept.then_some(image))
    }

    /// Takes the names of the image from the outputs. Returns whether one of them is the image store.
    fn check_outputs(&mut self) -> Result<bool, String> {
        for output in &self.outputs {
            let attribute = |key| output.attributes.get(key).map_or("", String::as_str);
            let refused = |what: &str| Err(format!("output {}: {what}", output.kind));
            match output.kind.as_str() {
                // For the type `moby`, the client pushes.
                "image" if attribute("push") == "true" => {
                    return refused("push is not supported: use docker push");
                }
                _ if output
                    .attributes
                    .keys()
                    .any(|key| key.starts_with("annotation")) =>
                {
                    return refused("annotations are not supported: use labels");
                }
                _ if is_image(output) => {
                    let names = options::names(attribute("name").split(','))?;
                    self.options.request.names.extend(names);
                }
                "local" | "tar" if self.session.is_empty() => return refused("it needs a session"),
                "local" | "tar" => {}
                _ => return refused("not supported: use image, local or tar"),
            }
        }
        Ok(self.outputs.iter().any(is_image))
    }

    /// Gets the Dockerfile and its `.dockerignore` file, or the archive that has them.
    async fn load(&mut self, session: &Session, caller: &mut Caller) -> Result<(), String> {
        if let Some(path) = &self.options.upload {
            let parts = session.upload(path).await.map_err(|it| reason(&it))?;
            let chunks = parts.map(|part| part.map(|it| it.data.into()).map_err(|it| reason(&it)));
            caller.state().archive = Some(chunks.boxed());
        }
        let (Some(directory), request) = (
            &self.options.dockerfile_directory,
            &mut self.options.request,
        ) else {
            return Ok(());
        };
        let path = &request.dockerfile_path;
        let mut text = Directory::text(session, directory, path).await?;
        if text.is_none() && path == "Dockerfile" {
            text = Directory::text(session, directory, "dockerfile").await?;
        }
        let missing =
            || format!("failed to read dockerfile: open {path}: no such file or directory");
        request.dockerfile = text.ok_or_else(missing)?;
        caller.state().dockerfile.clone_from(&request.dockerfile);
        if request.context == builder::ContextSource::Files {
            let mut ignore =
                Directory::text(session, directory, &format!("{path}{IGNORE}")).await?;
            if ignore.is_none() {
                ignore = Directory::text(session, &caller.directories[""], IGNORE).await?;
            }
            caller.ignore = lossy(ignore);
            request.ignore.clone_from(&caller.ignore);
        }
        Ok(())
    }
}

fn is_image(output: &Typed) -> bool {
    matches!(output.kind.as_str(), "moby" | "image")
}

/// Reports the start and the end of work.
async fn step(
    events: &mpsc::Sender<Event>,
    number: u32,
    title: String,
    work: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let event = |state| Event::Step {
        number,
        title: title.clone().into(),
        state,
    };
    drop(events.send(event(StepState::Started)).await);
    let result = work.await;
    let state = result
        .clone()
        .map_or_else(StepState::Failed, |()| StepState::Completed);
    drop(events.send(event(state)).await);
    result
}
