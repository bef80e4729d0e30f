//! Reports Docker's container events and audit events when a user enters a container.

use api_grpc_machine::ExitCode;
use types::id::{OsRandom, RandomSource as _};
use types::{ContainerRequest, Event, EventKind, Timestamp};
use worker::events::Journal;

/// One request of a user that enters a container, such as an exec. It ends when it is dropped.
pub(super) struct Session {
    journal: Journal,
    end_events: Vec<Event>,
    /// An additional event if the user leaves the program with the detach keys.
    detach: Option<Event>,
    /// Shared with the gRPC service, which stores how the program has ended.
    exit_code: ExitCode,
}

/// An exec that a client of Docker's API has created.
pub(super) struct DockerExec<'a> {
    pub(super) id: &'a str,
    /// The program and its arguments, separated by spaces and without quotes.
    pub(super) command: String,
}

impl Session {
    /// Reports the start of a session. `template` is an event of the container without an action.
    /// Returns `None` for requests that only inspect a container.
    pub(super) fn start(
        journal: &Journal,
        request: &ContainerRequest,
        template: Option<Event>,
        exec: Option<DockerExec<'_>>,
        exit_code: ExitCode,
    ) -> Option<Self> {
        let (audit_start, audit_end) = request.events()?;
        let session_id = format!("{:032x}", u128::from_be_bytes(OsRandom.bytes()));
        // A request without a container, such as a build, has neither an ID nor a name.
        let container_id = template.as_ref().map(|event| event.id.clone()).unwrap_or_default();
        let audit = Event::local(Timestamp::now(), EventKind::Audit, audit_start, container_id)
            .with("type", EventKind::Container)
            .with("name", template.as_ref().map_or("", |event| event.attribute("name")))
            .with("session", &session_id)
            .with("subject", &request.subject)
            .by(&request.author());
        journal.report(audit.clone());
        let mut end_events = vec![with_action(audit, audit_end)];
        let mut detach = None;
        if let Some(container) = template {
            // The ID comes from a client's header. Without a valid one, the session's is used.
            let (exec_id, command) = match exec.filter(|exec| is_exec_id(exec.id)) {
                Some(exec) => (exec.id, exec.command),
                None => (session_id.as_str(), request.subject.clone()),
            };
            let container = match request.method.as_str() {
                "Exec" => container.with("execID", exec_id),
                _ => container,
            };
            let (docker_starts, docker_end) = docker_actions(&request.method, &command);
            for action in docker_starts {
                journal.report(with_action(container.clone(), &action));
            }
            if request.method == "Attach" {
                detach = Some(with_action(container.clone(), "detach"));
            }
            end_events.extend(docker_end.map(|action| with_action(container, action)));
        }
        Some(Self { journal: journal.clone(), end_events, detach, exit_code })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Without an exit code the text is empty, and `with` omits the attribute.
        let code = self.exit_code.get().map(|code| code.to_string()).unwrap_or_default();
        if self.exit_code.is_detached() {
            self.end_events.extend(self.detach.take());
        }
        for end in self.end_events.drain(..) {
            let time = Timestamp::now();
            self.journal.report(Event { time, ..end }.with("exitCode", &code));
        }
    }
}

/// Whether a text has the form of Docker's IDs: 256 bits in hexadecimal.
fn is_exec_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn with_action(event: Event, action: &str) -> Event {
    Event { action: action.to_owned(), ..event }
}

/// The actions that Docker reports at the start and the end of a request.
fn docker_actions(method: &str, command: &str) -> (Vec<String>, Option<&'static str>) {
    match method {
        "Exec" => {
            let starts = ["exec_create", "exec_start"].map(|start| format!("{start}: {command}"));
            (starts.to_vec(), Some("exec_die"))
        }
        "Attach" => (vec!["attach".to_owned()], None),
        "ReadFiles" => (vec!["archive-path".to_owned()], None),
        "WriteFiles" => (vec!["extract-to-dir".to_owned()], None),
        _ => (vec![], None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An event without an action, of the container with the ID `5a`.
    fn template() -> Event {
        Event::local(Timestamp(1), EventKind::Container, "", "5a")
    }

    #[test]
    fn sessions_report_their_start_and_end_but_inspections_do_not() {
        let journal = Journal::default();
        let mut reader = journal.follow();
        let request = ContainerRequest {
            method: "Exec".to_owned(),
            user: "client ci".to_owned(),
            certificate: "c1".to_owned(),
            subject: "ls".to_owned(),
            ..ContainerRequest::default()
        };
        let container = Some(template().with("name", "web.1"));
        let exec_id = "e".repeat(64);
        let exec = Some(DockerExec { id: &exec_id, command: "ls".to_owned() });
        drop(Session::start(&journal, &request, container, exec, ExitCode::default()));
        let events = reader.take().unwrap().events;
        let shown: Vec<_> = events
            .iter()
            .map(|event| (event.kind.name(), &*event.action, event.attribute("user")))
            .collect();
        assert_eq!(
            shown,
            [
                ("audit", "exec_start", "client ci"),
                ("container", "exec_create: ls", ""),
                ("container", "exec_start: ls", ""),
                ("audit", "exec_die", "client ci"),
                ("container", "exec_die", ""),
            ]
        );
        let ids: Vec<&str> = events.iter().map(|event| event.id.as_str()).collect();
        assert_eq!(ids, ["5a"; 5]);
        assert_eq!(events[4].attribute("execID"), exec_id);
        let inspection = ContainerRequest::default();
        assert!(Session::start(&journal, &inspection, None, None, ExitCode::default()).is_none());
    }

    #[test]
    fn attach_without_detach_keys_reports_no_detach() {
        let journal = Journal::default();
        let mut reader = journal.follow();
        let request =
            ContainerRequest { method: "Attach".to_owned(), ..ContainerRequest::default() };
        let container = Some(template());
        drop(Session::start(&journal, &request, container, None, ExitCode::default()));
        let events = reader.take().unwrap().events;
        let container_events = events.iter().filter(|event| event.kind == EventKind::Container);
        let actions: Vec<&str> = container_events.map(|event| event.action.as_str()).collect();
        assert_eq!(actions, ["attach"]);
    }
}
