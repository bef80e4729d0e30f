//! `swarmctl build`: images from Dockerfiles.
//!
//! A build is one call with a stream in each direction. The node runs the build, and asks this
//! machine only for the data that it needs. [`answers`] serves one such question at a time, while
//! the progress continues to arrive.
//!
//! ```text
//! swarmctl                     node
//! Start(Dockerfile, flags) ->
//!                          <-  ListPaths(context, sources of the steps)
//! Listing, ...             ->
//!                          <-  Read(numbers of files)
//! Content, ...             ->
//!                          <-  Step, Output, ...
//!                          <-  Built, or Failure
//! ```

mod agents;
mod answers;
mod caches;
pub(crate) mod context;
mod credentials;
pub mod deployment;
mod exports;
mod flags;
mod inputs;
mod node;
mod options;
mod private;
mod progress;
pub mod project;
mod raw_json;
mod result;

use std::path::PathBuf;
use std::time::Duration;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::session::{DetachKeys, Session, SessionOptions};
use ctl_client::error::Error;
use ctl_client::output;
use futures::future::{LocalBoxFuture, OptionFuture};
use proto::builds as wire;
use proto::builds::build_request::Request;
use proto::builds::build_response::Response;
use proto::builds::builds_client::BuildsClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::exec::has_terminal;
use crate::outgoing::PrivateFiles;
use agents::SshAgents;
use answers::{Answers, Selection};
use context::BuildFiles;
use exports::Exports;
pub use flags::Build;
pub use private::Consents;
use progress::{Progress, ProgressMode};

/// Capacity of the queues for messages to the node, and for its questions.
const QUEUE_MAX: usize = 4;
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// A build that has succeeded.
pub struct Outcome {
    built: wire::Built,
    /// The listings that it has received.
    sent: Vec<inputs::Sent>,
}

impl Build {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        let files = self.files()?;
        // These flags of Docker's builder before BuildKit are only accepted for compatibility.
        if !self.classic_limits.is_empty() {
            output::note("warning: limits of CPUs and swap have no effect on builds");
        }
        let connection = host.connect().await?;
        let private = PrivateFiles::of_contexts(self.local_contexts()).with_secrets(&self);
        let mut consents = Consents::default();
        let outcome = Box::pin(self.build(&connection, &files, private, &mut consents)).await?;
        // `--check` builds no image, so there is no result to report.
        if self.check { Ok(()) } else { self.report_result(&outcome.built) }
    }

    /// The contexts on this machine. A URL is no path that exists.
    fn local_contexts(&self) -> impl Iterator<Item = PathBuf> {
        let named = self.build_context.iter().filter_map(|context| context.directory());
        named.chain([self.path.clone()]).filter(|path| path.exists())
    }

    async fn build(
        &self,
        connection: &Connection,
        files: &BuildFiles,
        private: PrivateFiles,
        consents: &mut Consents,
    ) -> Result<Outcome, Error> {
        loop {
            let selection = Selection {
                private: private.clone(),
                consents: consents.clone(),
                ..Selection::default()
            };
            let built = Box::pin(self.converse(connection, files, &selection)).await;
            let questions = selection.questions.take();
            if questions.is_empty() {
                selection.notes.take().into_iter().for_each(output::note);
                return Ok(Outcome { built: built?, sent: selection.sent.take() });
            }
            consents.obtain(connection, Vec::from_iter(questions)).await?;
        }
    }

    /// Starts the build, and handles the messages of its node until it ends.
    async fn converse(
        &self,
        connection: &Connection,
        files: &BuildFiles,
        selection: &Selection,
    ) -> Result<wire::Built, Error> {
        let mut exports = Exports::new(&self.output, self.cache_to.as_ref())?;
        let (requests, request_receiver) = mpsc::channel(QUEUE_MAX);
        let mut ssh_agents = SshAgents::start(&self.ssh, requests.clone()).await?;
        let node = node::select(connection, self).await?;
        let builds = connection.builds(node.as_deref())?;
        // This cannot block: the queue is empty, because SSH agents only respond to the node.
        send(&requests, Request::Start(self.start_message(files))).await;
        let mut responses = builds.build(ReceiverStream::new(request_receiver)).await?;
        let mode = if self.quiet { ProgressMode::Quiet } else { self.progress };
        let mut progress = Progress::new(mode, files, self.check);
        let (questions, receiver) = mpsc::channel(QUEUE_MAX);
        let mut answering =
            Box::pin(Answers::new(requests, connection, files, self, selection)?.run(receiver));
        let mut redraws = tokio::time::interval(REDRAW_INTERVAL);
        let mut shell_session: Option<LocalBoxFuture<Result<(), Error>>> = None;
        let built = loop {
            let response = tokio::select! {
                response = responses.message() => response?,
                // This future never ends. It is only polled here so that it answers the questions.
                never = &mut answering => match never {},
                Some(ended) = OptionFuture::from(shell_session.as_mut()) => {
                    shell_session = None;
                    ended?;
                    continue;
                }
                _ = redraws.tick(), if shell_session.is_none() => {
                    progress.draw(None);
                    continue;
                }
            };
            let ended_early = || Error::Failed("the daemon has ended the build".to_owned());
            match response.ok_or_else(ended_early)?.response {
                Some(Response::Built(built)) => break built,
                Some(Response::Failure(failure)) => {
                    // Wait for the last output of a shell. The build's failure replaces its result.
                    drop(OptionFuture::from(shell_session).await);
                    if !selection.questions.borrow().is_empty() {
                        // No line of the Dockerfile is at fault.
                        progress.erase_running_steps();
                        return Err(Error::Failed(failure.message));
                    }
                    return Err(progress.show_failure(&failure));
                }
                Some(
                    question @ (Response::ListPaths(_)
                    | Response::Read(_)
                    | Response::Secret(_)
                    | Response::FindStep(_)),
                ) => {
                    // The queue has room, because the node waits for each answer.
                    drop(questions.try_send(question));
                }
                Some(Response::Agent(data)) => ssh_agents.receive(data),
                Some(Response::Export(export)) => exports.write(export).await?,
                Some(Response::Shell(key)) => {
                    progress.erase_running_steps();
                    shell_session = Some(Box::pin(attach_shell(builds.clone(), key)));
                }
                Some(Response::Dockerfile(text)) => progress.set_dockerfile(&text),
                Some(Response::Step(step)) => progress.show_step(&step),
                Some(Response::Output(printed)) => progress.show_output(&printed),
                Some(Response::Warning(warning)) => progress.add_warning(warning),
                // A newer daemon can send a kind of response that this version does not know.
                None => {}
            }
        };
        progress.finish()?;
        Ok(built)
    }
}

/// Sends a request. A failure is ignored, because the responses explain why the call has ended.
async fn send(requests: &mpsc::Sender<wire::BuildRequest>, request: Request) {
    drop(requests.send(wire::BuildRequest { request: Some(request) }).await);
}

/// Connects the user to the shell in a failed step. The node identifies that shell by `key`.
async fn attach_shell(builds: BuildsClient, key: String) -> Result<(), Error> {
    output::note(
        "This shell has the files and variables of the failed step. `exit` ends the build.",
    );
    let options = SessionOptions {
        has_input: true,
        has_terminal: has_terminal(),
        detach_keys: "ctrl-p,ctrl-q".parse::<DetachKeys>().map_err(Error::Usage)?,
        forwards_signals: true,
    };
    Session::shell(&builds, &key, options).await?.run().await.map(drop)
}
