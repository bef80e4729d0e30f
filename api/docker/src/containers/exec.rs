//! Programs that clients execute in containers. One request describes a program, and another one starts it.

use std::sync::Arc;

use http::StatusCode;
use proto::containers::exec_request::Request as Part;
use proto::containers::{ExecResult, StartExec};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use types::container_spec::Variable;

use super::lookup::Target;
use super::session::{self, End, Session, Streams};
use crate::Error;
use crate::hijack::{Connection, hijack};
use crate::request::Request;
use crate::response::{Answer, empty, json as json_response, ok};
use crate::sessions::execs::{Exec, State};
use crate::wire::container::Words;
use crate::wire::exec::{ExecStart, NewExec};

/// Exit code of a program that was not executed, or whose end is unknown, as in Docker.
const FAILED: i32 = 126;

fn find(request: &Request) -> Result<Arc<Exec>, Error> {
    let found = request.api.containers.execs.get(request.key());
    found.ok_or_else(|| Error::not_found(format!("No such exec instance: {}", request.key())))
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let mut config: NewExec = request.json().await?;
    let args = config.cmd.take().map_or_else(Vec::new, Words::into_list);
    if args.is_empty() {
        return Err(Error::invalid("No exec command specified"));
    }
    session::detach_keys(&config.detach_keys)?;
    for variable in &config.env {
        Variable::parse(variable).map_err(|problem| Error::field("Env", problem))?;
    }
    let described = Target::of(&mut request).await?.describe().await?;
    described.check_running()?;
    described.check_awake()?;
    let id = request.api.containers.execs.add(Exec {
        created: Instant::now(),
        container: described.id,
        args,
        size: watch::Sender::new(session::console_size(config.console_size)),
        config,
        state: watch::Sender::new(State::Created),
    });
    Ok(json_response(StatusCode::CREATED, &json!({"Id": id})))
}

pub(crate) async fn start(mut request: Request) -> Answer {
    let start: ExecStart = request.json().await?;
    let (exec, api) = (find(&request)?, Arc::clone(&request.api));
    let target = Target::find(Arc::clone(&api), request.origin, exec.container.clone()).await?;
    let described = target.describe().await?;
    described.check_running()?;
    described.check_awake()?;
    let config = &exec.config;
    let keys = session::detach_keys(&config.detach_keys)?;
    let streams = Streams {
        stdin: config.attach_stdin && !start.detach,
        stdout: config.attach_stdout,
        stderr: config.attach_stderr,
        is_framed: !start.tty,
        detach_keys: config.tty.then_some(keys),
    };
    let slot = api.containers.reserve()?;
    let run = Run::begin(exec, request.key())?;
    if let Some(size) = session::console_size(start.console_size) {
        run.0.size.send_replace(Some(size));
    }
    if start.detach {
        let session = run.open(&target, false).await?;
        slot.spawn(async move { run.end(session.finish().await.ok()) });
        return Ok(empty(StatusCode::OK));
    }
    // The program starts after the response: docker-py loses output that arrives together with it.
    Ok(hijack(
        slot,
        request,
        streams.is_framed,
        |client| async move {
            run.serve(&target, client, &streams).await;
        },
    ))
}

/// The run of a program, which has failed if it is dropped without a result.
struct Run(Arc<Exec>);

impl Run {
    fn begin(exec: Arc<Exec>, id: &str) -> Result<Self, Error> {
        let is_first = exec.state.send_if_modified(|state| {
            let is_first = *state == State::Created;
            if is_first {
                *state = State::Running;
            }
            is_first
        });
        match is_first {
            true => Ok(Self(exec)),
            false => Err(Error::conflict(format!(
                "exec command {id} has already run"
            ))),
        }
    }

    async fn open(&self, target: &Target, has_input: bool) -> Result<Session, Status> {
        let Exec {
            args, config, size, ..
        } = &*self.0;
        let size = *size.borrow();
        let (requests, stream) = session::requests(Part::Start(StartExec {
            args: args.clone(),
            env: config.env.clone(),
            cwd: config.working_dir.clone(),
            user: config.user.clone(),
            privileged: config.privileged,
            terminal: config.tty.then(|| size.unwrap_or_default()),
            has_input,
            is_detached: false,
        }));
        let responses = target
            .client()
            .exec(target.request(stream))
            .await?
            .into_inner();
        Ok(Session {
            requests,
            responses,
        })
    }

    async fn serve(self, target: &Target, mut client: Connection, streams: &Streams) {
        let size = self.0.size.subscribe();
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
            session::show(&mut client, streams, &format!("exec failed: {problem}")).await;
        }
        // Clients ask for the exit code once, when the output has ended.
        self.end(ended.ok());
        client.close().await;
    }

    fn end(self, result: Option<ExecResult>) {
        if let Some(result) = result {
            self.0.state.send_replace(State::Exited(result.exit_code));
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| {
            if *state == State::Running {
                *state = State::Exited(FAILED);
            }
        });
    }
}

pub(crate) async fn resize(request: Request) -> Answer {
    let exec = find(&request)?;
    exec.size
        .send_replace(Some(session::terminal_size(&request.query)?));
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let exec = find(&request)?;
    let (config, state) = (&exec.config, *exec.state.borrow());
    let exit_code = match state {
        State::Exited(code) => Some(code),
        State::Created | State::Running => None,
    };
    ok(&json!({
        "ID": request.key(),
        "Running": state == State::Running,
        "ExitCode": exit_code,
        "ProcessConfig": {
            "tty": config.tty,
            "entrypoint": exec.args.first(),
            "arguments": exec.args.get(1..),
            "privileged": config.privileged,
            "user": config.user,
        },
        "OpenStdin": config.attach_stdin,
        "OpenStdout": config.attach_stdout,
        "OpenStderr": config.attach_stderr,
        "CanRemove": false,
        "ContainerID": exec.container,
        "DetachKeys": "",
        "Pid": 0,
    }))
}
