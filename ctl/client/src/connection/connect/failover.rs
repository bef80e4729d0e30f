//! Connections of a context to whichever manager answers.
//!
//! Beside the first request of each command, a context asks for the managers, and stores them.
//!
//! An SSH context also means one machine, for commands such as `ps`. So that machine wins whenever
//! it answers, even slowly. Only if it fails does another manager *stand in*, on a connection that
//! refuses requests about its own machine. For example, when m1 has just lost its power:
//!
//! | time | m1 | m2 and m3 |
//! |---|---|---|
//! | 0 s | The shared connection is silent. | |
//! | 2 s | A new login starts. | Logins start. m2 is first, and is a manager of the same swarm. |
//! | 4 s | The login fails. | The command uses m2. |
//!
//! For a minute, further commands go straight to m2, unless it reports that m1 is back.

use std::pin::pin;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, FutureExt as _, maybe_done};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use proto::convert::NodeView;
use proto::local::ListRequest;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use types::Timestamp;

use super::{Connection, warn_of_expiry};
use crate::connection::context::Document;
use crate::connection::context::managers::{
    Destination, Detour, KnownFile, KnownManagers, Manager,
};
use crate::connection::daemon_address::SshHost;
use crate::connection::ssh::{Audience, Login, Patience, REUSE_TIMEOUT, SharedSsh};
use crate::connection::stale;
use crate::error::Error;
use crate::output;

/// The time after which the next manager is tried beside those that have not answered yet.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(700);
/// How long a context does not try its own machine again, unless the swarm reaches that.
const DETOUR_TIME: Duration = Duration::from_secs(60);
/// Time limit for the list of managers, for which a manager needs no other one.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command that has ended still waits for that list.
const LEARNING_WAIT_MAX: Duration = Duration::from_millis(300);
/// A login that fails later than this may just have needed more patience.
const QUICK_FAILURE_MAX: Duration = Duration::from_millis(1900);
/// A shorter key is more likely the name of a service, such as `db`, than the start of an ID.
const ID_PREFIX_LEN_MIN: usize = 4;

/// The request for the managers that runs beside the command.
static LEARNING: Mutex<Option<JoinSet<()>>> = Mutex::new(None);

/// A manager that answers in place of the machine of an SSH context.
#[derive(Debug)]
pub(super) struct StandIn {
    context: String,
    absent: SshHost,
    host: SshHost,
    /// The name and the ID of each of its containers that belongs to no task.
    containers: Vec<(String, String)>,
}

impl StandIn {
    /// The error for a request that is meant for the absent machine.
    pub(super) fn refusal(&self) -> Error {
        let Self { context, absent, host, .. } = self;
        Error::Connect(format!(
            "this command manages one machine, and {absent}, that of context {context}, does not \
             answer: start it, or select another one with --node if the command has it, or with \
             `swarmctl -H {}`",
            host.url()
        ))
    }

    /// Whether the key would select one of its own containers instead of one of the absent machine.
    pub(super) fn has_container(&self, key: &str) -> bool {
        let is_prefix_of = |id: &str| key.len() >= ID_PREFIX_LEN_MIN && id.starts_with(key);
        self.containers.iter().any(|(name, id)| name == key || is_prefix_of(id))
    }
}

/// The connection of an SSH context.
pub(super) struct SshContext<'a> {
    pub(super) name: &'a str,
    pub(super) own: &'a SshHost,
    pub(super) file: &'a KnownFile,
    pub(super) audience: Audience,
}

/// Another manager that has answered.
struct Reached {
    connection: Connection,
    host: SshHost,
    managers: Vec<NodeView>,
}

impl SshContext<'_> {
    pub(super) async fn connect(&self) -> Result<Connection, Error> {
        let known = self.file.read();
        let destinations = known.destinations(self.own);
        if let Some(reached) = self.continue_detour(&known, &destinations).await {
            return Ok(self.accept(reached));
        }
        let ssh = SharedSsh::new(self.own.clone()).await?;
        if destinations.is_empty() {
            return self.to_own(&ssh, Patience::Long).await;
        }
        let attempts = destinations.iter().map(|other| self.to_other(other, &known).boxed());
        let mut others = pin!(maybe_done(first_success(attempts.collect())));
        let was_open = ssh.is_open();
        // While the context's machine is well, no other one sees a login.
        let head_start = async {
            if was_open {
                sleep(REUSE_TIMEOUT).await;
                others.as_mut().await;
            }
            std::future::pending().await
        };
        let began = Instant::now();
        let mut result = tokio::select! {
            result = self.to_own(&ssh, Patience::Short) => result,
            never = head_start => never,
        };
        if result.is_ok() {
            return result;
        }
        let has_timed_out = began.elapsed() > QUICK_FAILURE_MAX && !ssh.is_open();
        others.as_mut().await;
        let problems = match others.take_output().expect("the attempts have just ended") {
            Ok(reached) => {
                let detour = Detour { address: reached.host.url(), since: Timestamp::now().0 };
                self.file.change(|known| known.detour = Some(detour));
                return Ok(self.accept(reached));
            }
            Err(problems) => problems,
        };
        if has_timed_out {
            result = self.to_own(&ssh, Patience::Medium).await;
        }
        result.map_err(|error| self.no_manager(&error, &known, &problems))
    }

    async fn to_own(&self, ssh: &SharedSsh, patience: Patience) -> Result<Connection, Error> {
        let connection =
            Connection::to_ssh(ssh, Login { audience: self.audience, patience }).await?;
        self.file.change(|known| known.detour = None);
        learn_in_background(&connection, self.file);
        Ok(connection)
    }

    /// Returns the manager that has just stood in, if the context's machine still seems to be down.
    async fn continue_detour(
        &self,
        known: &KnownManagers,
        others: &[Destination],
    ) -> Option<Reached> {
        let detour = known.detour.as_ref()?;
        if Timestamp::now().since(Timestamp(detour.since)) > DETOUR_TIME {
            return None;
        }
        let destination = others.iter().find(|other| other.host.url() == detour.address)?;
        let reached =
            timeout(REUSE_TIMEOUT * 2, self.to_other(destination, known)).await.ok()?.ok()?;
        let is_own = |view: &&NodeView| Some(view.node.id.as_str()) == known.own_node.as_deref();
        // The swarm cannot tell whether a machine that is no longer a manager is back.
        let is_down = !reached.managers.iter().find(is_own)?.is_reachable;
        is_down.then_some(reached)
    }

    async fn to_other(
        &self,
        destination: &Destination,
        known: &KnownManagers,
    ) -> Result<Reached, Error> {
        let host = destination.host.clone();
        let audience = if destination.is_guess { Audience::Guess } else { Audience::Unattended };
        let ssh = SharedSsh::new(host.clone()).await?;
        let direct =
            Connection::to_ssh(&ssh, Login { audience, patience: Patience::Medium }).await?;
        let local = direct.local_containers()?;
        let list_containers = async {
            let request = ListRequest { all: true, ..ListRequest::default() };
            Ok(local.list(request).await?.containers)
        };
        let lists = futures::future::try_join(list_managers(&direct), list_containers);
        let silent = |_| Error::Connect("its daemon does not respond".to_owned());
        let answer = timeout(LIST_TIMEOUT, lists).await.map_err(silent).flatten();
        let ((node, managers), containers) = answer.map_err(|error| error.about(&host.host))?;
        // A name or an address can lead to another swarm by now, which has other node IDs.
        if !known.other_managers().any(|manager| manager.id == node) {
            return Err(Error::Connect(format!("{host} is not another manager of this swarm")));
        }
        let own_containers = containers.into_iter().filter(|container| !container.is_task);
        let stand_in = StandIn {
            context: self.name.to_owned(),
            absent: self.own.clone(),
            host: host.clone(),
            containers: own_containers.map(|container| (container.name, container.id)).collect(),
        };
        let connection = Connection {
            remote_context: Some(self.name.to_owned()),
            stand_in: Some(Arc::new(stand_in)),
            ..direct
        };
        Ok(Reached { connection, host, managers })
    }

    fn accept(&self, reached: Reached) -> Connection {
        static NOTED: Once = Once::new();
        self.file.change(|known| known.managers = to_known(&reached.managers));
        if self.audience == Audience::User {
            NOTED.call_once(|| {
                let own = self.own;
                output::note(format!("{own} does not answer: using the manager {}", reached.host));
            });
        }
        reached.connection
    }

    fn no_manager(&self, own_error: &Error, known: &KnownManagers, problems: &[Error]) -> Error {
        let names = Vec::from_iter(known.other_managers().map(|manager| manager.hostname.as_str()));
        let problems = Vec::from_iter(problems.iter().map(Error::to_string));
        Error::Connect(format!(
            "{own_error}; the other managers ({}) cannot be used either: {}; if you can log in to \
             one, run `swarmctl context update {} --host ssh://USER@HOST`",
            names.join(", "),
            problems.join("; "),
            self.name
        ))
    }
}

/// Connects with the certificate of a context to the first manager that responds.
pub(super) async fn to_managers(
    document: &Document,
    listed: &[String],
    file: Option<&KnownFile>,
) -> Result<Connection, Error> {
    let Some(credential) = &document.endpoint.credential()? else {
        return Err(Error::Failed("the context has no certificate".to_owned()));
    };
    warn_of_expiry(&document.name, credential.identity().cert_not_after);
    let addresses = file.map(KnownFile::read).unwrap_or_default().addresses(listed);
    let attempts = addresses.iter().map(|address| {
        let attempt = async move {
            let connected = transport::tls::client_channel(address, credential).await;
            let channel = connected.map_err(|error| Error::Connect(failure::chain(&error)))?;
            Ok((address, channel))
        };
        attempt.boxed()
    });
    let (address, channel) = first_success(attempts.collect()).await.map_err(|problems| {
        Error::Connect(format!(
            "cannot connect to any manager of context {}: {}",
            document.name,
            Vec::from_iter(problems.iter().map(Error::to_string)).join("; ")
        ))
    })?;
    let connection =
        Connection { remote_context: Some(document.name.clone()), ..Connection::new(channel) };
    if let Some(file) = file {
        if addresses.first() != Some(address) {
            let detour = Detour { address: address.clone(), since: Timestamp::now().0 };
            file.change(|known| known.detour = Some(detour));
        }
        learn_in_background(&connection, file);
    }
    Ok(connection)
}

/// Starts one attempt after the other: the next one after a failure, or after a delay.
async fn first_success<T>(attempts: Vec<BoxFuture<'_, Result<T, Error>>>) -> Result<T, Vec<Error>> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut problems = vec![];
    loop {
        running.extend(waiting.next());
        match timeout(NEXT_ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(problem))) => problems.push(problem),
            Ok(None) => return Err(problems),
            Err(_) => {}
        }
    }
}

/// The ID of the node that answers, and the managers in its own copy of the state.
async fn list_managers(connection: &Connection) -> Result<(String, Vec<NodeView>), Error> {
    let list = stale::list_managers(connection.channel.clone()).await?;
    Ok((list.self_id.clone(), list.into_views()?))
}

fn to_known(managers: &[NodeView]) -> Vec<Manager> {
    managers.iter().map(|view| Manager::from(&view.node)).collect()
}

/// Stores the managers. A daemon that cannot list them, such as a locked one, changes nothing.
pub(super) async fn learn(connection: &Connection, file: &KnownFile) {
    let Ok(Ok((node, managers))) = timeout(LIST_TIMEOUT, list_managers(connection)).await else {
        return;
    };
    connection.note_levels(&managers);
    file.change(|known| {
        known.managers = to_known(&managers);
        if !connection.is_remote() {
            known.own_node = Some(node);
        }
    });
}

fn learn_in_background(connection: &Connection, file: &KnownFile) {
    let connection = connection.clone();
    let file = file.clone();
    let mut task = JoinSet::new();
    task.spawn(async move { learn(&connection, &file).await });
    LEARNING.lock().replace(task);
}

/// Lets a command that was faster than the list of managers still store it.
pub async fn finish_learning() {
    let learning = LEARNING.lock().take();
    if let Some(mut task) = learning {
        drop(timeout(LEARNING_WAIT_MAX, task.join_next()).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn next_manager_is_tried_after_a_failure_or_a_delay() {
        // Each attempt has its milliseconds, and whether it succeeds.
        for (plans, expected, millis) in [
            (&[(100, true), (0, true)][..], Ok(0), 100),
            (&[(100, false), (100, true)], Ok(1), 200),
            (&[(30_000, false), (100, true)], Ok(1), 800),
            (&[(1000, true), (1000, true)], Ok(0), 1000),
            (&[(3000, false), (100, false)], Err(2), 3000),
            (&[], Err(0), 0),
        ] {
            let attempts = plans.iter().enumerate().map(|(index, &(time, succeeds))| {
                let attempt = async move {
                    sleep(Duration::from_millis(time)).await;
                    if succeeds { Ok(index) } else { Err(Error::Connect("down".to_owned())) }
                };
                attempt.boxed()
            });
            let began = Instant::now();
            let result = first_success(attempts.collect()).await.map_err(|errors| errors.len());
            assert_eq!((result, began.elapsed().as_millis()), (expected, millis), "{plans:?}");
        }
    }

    #[test]
    fn containers_of_a_stand_in_are_recognized() {
        let host: SshHost = "ssh://m2".parse().unwrap();
        let containers = vec![("cache".to_owned(), "db12ab34".to_owned())];
        let stand_in = StandIn { context: "a".to_owned(), absent: host.clone(), host, containers };
        for (key, expected) in [("cache", true), ("db12", true), ("db", false), ("web.1", false)] {
            assert_eq!(stand_in.has_container(key), expected, "{key}");
        }
    }
}
