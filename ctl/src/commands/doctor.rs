//! `swarmctl doctor`: finds problems of machines, nodes, their connections, and services.

pub(crate) mod cluster;
pub(crate) mod node;
pub(crate) mod objects;

use std::path::Path;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::connection::ssh::shell_quote;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Column, Format, Row, print_rows, row, shown};
use ctl_client::output::human::count;
use findings::{NamedFinding, Subject};
use proto::daemon::GetStatusRequest;
use proto::daemon::get_status_response::State;
use proto::objects::NodeRole;
use serde_json::Value;
use types::Timestamp;
use types::finding::{Check, Finding};

/// The state directory to check if no daemon runs that could report its own.
const STATE_DIR_DEFAULT: &str = "/var/lib/swarmd";

const COLUMNS: [Column; 5] = [
    shown("Node", "NODE"),
    shown("Level", "LEVEL"),
    shown("Check", "CHECK"),
    shown("Problem", "PROBLEM"),
    shown("Remedy", "REMEDY"),
];

/// Check this machine and the swarm for problems
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl doctor
  swarmctl doctor --format json
  swarmctl -H ssh://root@10.0.0.1 doctor

On a manager, the command checks all nodes, the connections between them, and all services. On
other machines, it checks only the machine itself, which can be done before it joins a swarm.

Exit codes: 0 no errors, 1 errors, 2 usage error")]
pub(crate) struct Doctor {
    /// Format output as table, json or a Go template such as {{.Node}} {{.Problem}}
    #[arg(long)]
    format: Option<String>,
}

impl Doctor {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // The flag is kept as a text, because it can be passed on over SSH.
        let format = self.format.as_deref().map(str::parse::<Format>).transpose()?;
        let mut stand_in = None;
        if matches!(host.daemon()?, Some(DaemonAddress::Ssh(_))) && host.has_other_managers() {
            stand_in = host.connect().await.ok().filter(Connection::is_remote);
        }
        if let Some(DaemonAddress::Ssh(remote)) = host.daemon()?
            && stand_in.is_none()
        {
            // The checks read files of the machine, so `swarmctl` has to run there.
            let quoted_format = self.format.map(|format| shell_quote(&format));
            let mut arguments = vec!["doctor"];
            if let Some(format) = &quoted_format {
                arguments.extend(["--format", format.as_str()]);
            }
            return remote.run(&arguments).await;
        }
        let connected = match stand_in {
            Some(connection) => Ok(connection),
            None => host.connect().await,
        };
        let (scope, findings) = match connected {
            Ok(connection) => check(&connection).await?,
            // A dead local socket is a finding. Missing permissions or an unreachable remote
            // manager say nothing about this machine, so the command fails.
            Err(error) => match host.daemon()? {
                Some(DaemonAddress::Socket(path)) if !is_denied(&path) => {
                    (Scope::Nodes(1), check_without_daemon(&error).await)
                }
                _ => return Err(error),
            },
        };
        if format.is_some() {
            print_rows(&COLUMNS, findings.iter().map(to_row).collect(), format.as_ref())?;
        } else {
            let width = output::terminal_width().unwrap_or(usize::MAX);
            output::write(&page(scope, &findings, width))?;
        }
        // The output already shows the errors, so an error only sets the exit code.
        let has_errors = findings.iter().any(|(_, finding)| finding.is_error);
        if has_errors { Err(Error::Several(vec![])) } else { Ok(()) }
    }
}

/// Whether this user lacks permission for the socket, in which case the daemon probably runs.
fn is_denied(socket: &Path) -> bool {
    let connected = std::os::unix::net::UnixStream::connect(socket);
    connected.is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Checks this machine, which has no daemon.
async fn check_without_daemon(error: &Error) -> Vec<NamedFinding> {
    let remedy = if cfg!(target_os = "linux") {
        "start it with `systemctl start swarmd`, and see its log with `journalctl -u swarmd`"
    } else {
        "it only runs on Linux: run `swarmctl init ssh://HOST`, or `swarmctl context use NAME`"
    };
    let mut findings = vec![Finding::error(Check::Daemon, error.to_string(), remedy)];
    if cfg!(target_os = "linux") {
        findings.extend(check_machine(STATE_DIR_DEFAULT.to_owned(), Ports::MustBeFree).await);
    }
    with_hostname(findings)
}

/// The expected state of the ports that a node listens on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ports {
    /// The machine is not in a swarm yet.
    MustBeFree,
    /// The daemon itself listens on them, so they are not checked.
    InUse,
}

async fn check_machine(state_dir: String, ports: Ports) -> Vec<Finding> {
    let check = move || {
        let mut findings = host_check::check(Path::new(&state_dir), Timestamp::now());
        if ports == Ports::MustBeFree {
            findings.extend(host_check::check_ports());
        }
        findings
    };
    background::blocking(check).await
}

fn with_hostname(findings: Vec<Finding>) -> Vec<NamedFinding> {
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    findings.into_iter().map(|finding| (Subject::Node(hostname.clone()), finding)).collect()
}

/// The machines that the command has checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Nodes(usize),
    /// A machine that is in no swarm. That is no finding, because local containers need none.
    NoSwarm,
}

/// Checks the swarm through a manager, which includes its own machine, and otherwise only this
/// node.
async fn check(connection: &Connection) -> Result<(Scope, Vec<NamedFinding>), Error> {
    if connection.is_remote() {
        let (node_count, found) = cluster::check(connection).await?;
        return Ok((Scope::Nodes(node_count), found));
    }
    let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
    let mut node_findings = node::check(&status);
    node_findings.extend(node::unreachable_managers(&status).await);
    let mut findings = with_hostname(node_findings);
    if status.role() == NodeRole::Manager && status.state() == State::Active {
        match cluster::check(connection).await {
            Ok((node_count, found)) => {
                findings.retain(|own| !found.contains(own));
                findings.extend(found);
                return Ok((Scope::Nodes(node_count), findings));
            }
            Err(error) => {
                let remedy = "start the other managers: more than half of them must run";
                let finding = Finding::error(Check::Swarm, error.to_string(), remedy);
                findings.extend(with_hostname(vec![finding]));
            }
        }
    }
    findings.extend(with_hostname(node::ignored_settings(&status)));
    let scope = if status.state() == State::Inactive { Scope::NoSwarm } else { Scope::Nodes(1) };
    let ports = if scope == Scope::NoSwarm { Ports::MustBeFree } else { Ports::InUse };
    findings.extend(with_hostname(check_machine(status.state_dir, ports).await));
    Ok((scope, findings))
}

fn level(finding: &Finding) -> &'static str {
    if finding.is_error { "error" } else { "warning" }
}

fn to_row((subject, finding): &NamedFinding) -> Row {
    let values = [
        subject.name(),
        level(finding),
        finding.check.as_str(),
        finding.problem.as_str(),
        finding.remedy.as_str(),
    ];
    row(&COLUMNS, values.map(Value::from))
}

/// Formats each problem with its remedy below, followed by a summary line.
fn page(scope: Scope, findings: &[NamedFinding], width: usize) -> String {
    let mut page = String::new();
    for (subject, finding) in findings {
        let Finding { check, problem, remedy, .. } = finding;
        let line = format!("{subject}: {}: {check}: {problem}", level(finding));
        for text in [line, format!("    {remedy}")] {
            page += &output::wrap(&types::escape::line(&text), width);
        }
    }
    let node_count = match scope {
        Scope::Nodes(node_count) => node_count,
        Scope::NoSwarm => {
            let note = "This machine is in no swarm: see `swarmctl init` and `swarmctl join`.";
            page += &output::wrap(note, width);
            1
        }
    };
    let problems = count(findings.len(), "problem");
    let nodes = count(node_count, "node");
    output::push_line(&mut page, format!("Checked {nodes}: {problems}"));
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_followed_by_their_remedy() {
        let finding = Finding::warning(Check::Disk, "full", "clean\nup");
        let findings = [(Subject::Node("n1".to_owned()), finding)];
        assert_eq!(
            page(Scope::Nodes(2), &findings, usize::MAX),
            "n1: warning: disk: full\n    clean\\nup\nChecked 2 nodes: 1 problem\n"
        );
        assert_eq!(page(Scope::Nodes(1), &[], usize::MAX), "Checked 1 node: 0 problems\n");
        assert!(page(Scope::NoSwarm, &[], usize::MAX).starts_with("This machine is in no swarm:"));
    }

    #[test]
    fn templates_are_quoted_for_remote_shells() {
        assert_eq!(shell_quote("{{.Node}} it's"), r"'{{.Node}} it'\''s'");
    }
}
