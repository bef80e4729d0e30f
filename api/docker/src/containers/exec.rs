//! Programs that clients execute in containers.
//!
//! A client needs several requests, between which the daemon remembers the program and its state:
//!
//! ```text
//! POST /containers/ID/exec    describes the program, and returns its ID    Created
//! POST /exec/ID/start         runs it, only once, on this connection       Running
//! GET /exec/ID/json           returns its exit code                        Exited
//! ```

use std::sync::{Arc, OnceLock};

use http::StatusCode;
use proto::containers::{ExecResult, StartExec, exec_request};
use proto::{EXEC_KEY, PID_KEY};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataValue;
use types::container_spec::Variable;

use super::change::containers_if_here;
use super::lookup::Target;
use super::session::{self, End, Session, Streams};
use crate::Error;
use crate::hijack::{Connection, hijack};
use crate::request::Request;
use crate::response::{Answer, empty, json as json_response, ok};
use crate::sessions::execs::{Exec, State, new_id};
use crate::wire::container::Words;
use crate::wire::exec::{ExecStart, NewExec};

/// Exit code of a program that was not executed, or whose end is unknown, as in Docker.
const EXIT_CODE_FAILED: i32 = 126;
const EXIT_CODE_NOT_FOUND: i32 = 127;

fn find(request: &Request) -> Result<Arc<Exec>, Error> {
    let found = request.api.containers.execs.get(request.key());
    found.ok_or_else(|| no_such_exec(request))
}

fn no_such_exec(request: &Request) -> Error {
    Error::not_found(format!("No such exec instance: {}", request.key()))
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let mut config: NewExec = request.json().await?;
    let args = config.cmd.take().map_or_else(Vec::new, Words::into_list);
    if args.is_empty() {
        return Err(Error::invalid("No exec command specified"));
    }
    // The detach keys and the variables are only validated here, and used at the start.
    session::detach_keys(&config.detach_keys)?;
    for variable in &config.env {
        Variable::parse(variable).map_err(|problem| Error::field("Env", problem))?;
    }
    let target = Target::of(&request).await?;
    let container = target.describe().await?;
    container.check_running()?;
    container.check_responsive()?;
    // If the container is found on this node, an unknown user is rejected now, else at the start.
    if let Ok(containers) = containers_if_here(&target).await {
        containers.check_user(target.id.as_str(), &config.user).await?;
    }
    let id = request.api.containers.execs.add(Exec {
        id: new_id(),
        created_at: Instant::now(),
        container_id: container.id,
        args,
        size: watch::Sender::new(session::console_size(config.console_size)),
        config,
        state: watch::Sender::new(State::Created),
        pid: OnceLock::new(),
    });
    Ok(json_response(StatusCode::CREATED, &json!({"Id": id})))
}

pub(crate) async fn start(mut request: Request) -> Answer {
    let options: ExecStart = request.json().await?;
    let exec = find(&request)?;
    let target = Target::find(&request, exec.container_id.clone()).await?;
    let container = target.describe().await?;
    container.check_running()?;
    container.check_responsive()?;
    let config = &exec.config;
    let keys = session::detach_keys(&config.detach_keys)?;
    let streams = Streams {
        stdin: config.attach_stdin && !options.detach,
        stdout: config.attach_stdout,
        stderr: config.attach_stderr,
        is_framed: !options.tty, // Without a terminal, Docker multiplexes stdout and stderr.
        detach_keys: config.tty.then_some(keys),
    };
    let permit = request.api.containers.reserve_session()?;
    let run = Run::begin(exec)?;
    if let Some(size) = session::console_size(options.console_size) {
        run.exec.size.send_replace(Some(size));
    }
    if options.detach {
        let session = run.open(&target, streams.stdin).await?;
        permit.spawn(async move { run.end(session.finish().await.ok()) });
        return Ok(empty(StatusCode::OK));
    }
    // The program starts after the response: docker-py loses output that arrives together with it.
    Ok(hijack(permit, request, streams.is_framed, |client| async move {
        run.serve(&target, client, &streams).await;
    }))
}

/// The run of a program, which has failed if it is dropped without a result.
struct Run {
    exec: Arc<Exec>,
}

impl Run {
    fn begin(exec: Arc<Exec>) -> Result<Self, Error> {
        let was_created = exec.state.send_if_modified(|state| {
            let was_created = *state == State::Created;
            if was_created {
                *state = State::Running;
            }
            was_created
        });
        if was_created {
            Ok(Self { exec })
        } else {
            Err(Error::conflict(format!("exec command {} has already run", exec.id)))
        }
    }

    async fn open(&self, target: &Target, has_input: bool) -> Result<Session, Status> {
        let Exec { id, args, config, size, .. } = &*self.exec;
        let size = *size.borrow();
        let start = StartExec {
            args: args.clone(),
            env: config.env.clone(),
            cwd: config.working_dir.clone(),
            user: config.user.clone(),
            privileged: config.privileged,
            terminal: config.tty.then(|| size.unwrap_or_default()),
            has_input,
            is_detached: false, // Also after a detached start, the stream delivers the exit code.
        };
        let (requests, stream) = session::request_channel(exec_request::Request::Start(start));
        let exec_id = MetadataValue::try_from(id.as_str()).expect("IDs are hexadecimal digits");
        let call = target.client().with_metadata(EXEC_KEY, exec_id).exec(stream);
        let started = call.response().await?;
        let pid_header = started.metadata().get(PID_KEY);
        if let Some(pid) = pid_header.and_then(|header| header.to_str().ok()?.parse().ok()) {
            self.exec.pid.get_or_init(|| pid);
        }
        Ok(Session { requests, responses: started.into_inner() })
    }

    async fn serve(self, target: &Target, mut client: Connection, streams: &Streams) {
        let size = self.exec.size.subscribe();
        let ended = match self.open(target, streams.stdin).await {
            Ok(mut session) => match session.connect(&mut client, streams, size).await {
                End::Exited(result) => Ok(result),
                End::Failed(status) => Err(status),
                // As in Docker, the program continues.
                End::Detached | End::Disconnected => {
                    let (result, ()) = tokio::join!(session.finish(), client.close());
                    return self.end(result.ok());
                }
            },
            Err(status) => Err(status),
        };
        let problem = match &ended {
            Ok(result) => &result.error,
            Err(status) => status.message(),
        };
        if !problem.is_empty() {
            // Docker's clients recognize a missing program by this text.
            let suffix = match &ended {
                Ok(result) if result.exit_code == EXIT_CODE_NOT_FOUND => {
                    ": executable file not found in $PATH"
                }
                Ok(_) | Err(_) => "",
            };
            // Docker writes the reason for a failed start to standard output.
            let prefers_stdout = ended.is_ok() && streams.stdout;
            let streams = Streams { stderr: streams.stderr && !prefers_stdout, ..streams.clone() };
            let text = format!("exec failed: {problem}{suffix}");
            session::show_error(&mut client, &streams, &text).await;
        }
        // Clients request the exit code only once, when the output ends, so it is stored first.
        self.end(ended.ok());
        client.close().await;
    }

    /// Stores the exit code. Without a result, `Drop` records a failure.
    fn end(self, result: Option<ExecResult>) {
        if let Some(result) = result {
            self.exec.state.send_replace(State::Exited(result.exit_code));
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.exec.state.send_modify(|state| {
            if *state == State::Running {
                *state = State::Exited(EXIT_CODE_FAILED);
            }
        });
    }
}

pub(crate) async fn resize(request: Request) -> Answer {
    let exec = find(&request)?;
    let size = session::terminal_size(&request.query)?;
    let target = Target::find(&request, exec.container_id.clone()).await?;
    target.describe().await?.check_running()?;
    exec.size.send_replace(Some(size));
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let exec = find(&request)?;
    // An exec instance vanishes with its container. Other errors do not prevent the answer.
    let found = Target::find(&request, exec.container_id.clone()).await;
    if found.is_err_and(|error| error.status == StatusCode::NOT_FOUND) {
        return Err(no_such_exec(&request));
    }
    let config = &exec.config;
    let state = *exec.state.borrow();
    let exit_code = match state {
        State::Exited(code) => Some(code),
        State::Created | State::Running => None,
    };
    let mut process = json!({
        "tty": config.tty,
        "entrypoint": exec.args.first(),
        "arguments": exec.args.get(1..),
        "privileged": config.privileged,
    });
    if !config.user.is_empty() {
        process["user"] = json!(config.user);
    }
    ok(&json!({
        "ID": request.key(),
        "Running": state == State::Running,
        "ExitCode": exit_code,
        "ProcessConfig": process,
        "OpenStdin": config.attach_stdin,
        "OpenStdout": config.attach_stdout,
        "OpenStderr": config.attach_stderr,
        "CanRemove": false,
        "ContainerID": exec.container_id,
        "DetachKeys": "",
        "Pid": exec.pid.get().unwrap_or(&0),
    }))
}
