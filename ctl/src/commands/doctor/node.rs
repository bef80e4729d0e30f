//! Problems that the status of a node shows, and managers that the node cannot reach.

use std::time::Duration;

use proto::daemon::GetStatusResponse;
use proto::daemon::get_status_response::State;
use tokio::net::TcpStream;
use types::finding::{Check, Finding};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn check(status: &GetStatusResponse) -> Vec<Finding> {
    let is_shown = |finding: &Finding| match finding.check {
        // `swarmctl doctor` measures the free space separately.
        Check::Disk => false,
        Check::FileSystem => true,
        // Outside a swarm, the daemon's other problems are no faults.
        _ => status.state() != State::Inactive,
    };
    let problems = status.problems.iter().cloned().map(Finding::from);
    let mut findings: Vec<Finding> = problems.filter(is_shown).collect();
    let version = this_process::version();
    if status.version != version {
        findings.push(Finding::warning(
            Check::Version,
            format!("the daemon has version {}, swarmctl {version}", status.version),
            "run `swarmctl upgrade`, or after an installation by hand `systemctl restart swarmd`; \
             containers keep running",
        ));
    }
    findings
}

/// The settings that the daemon ignores. The check of the whole swarm reports them too, so callers
/// add them only if they skip that check.
pub(crate) fn ignored_settings(status: &GetStatusResponse) -> Vec<Finding> {
    status.ignored_settings.iter().cloned().map(Finding::from).collect()
}

pub(super) async fn unreachable_managers(status: &GetStatusResponse) -> Vec<Finding> {
    let mut findings = vec![];
    // Skip the own address: behind a load balancer or NAT, the node itself may not reach it.
    let is_own =
        |address: &str| address == status.advertise_addr && status.state() == State::Active;
    for address in status.managers.iter().filter(|address| !is_own(address)) {
        let connecting = TcpStream::connect(address);
        let cause = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(_)) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response".to_owned(),
        };
        let remedy = format!(
            "check that swarmd runs there, and that firewalls and NAT pass connections to {address}"
        );
        let problem = format!("cannot connect to the manager at {address}: {cause}");
        findings.push(Finding::error(Check::Managers, problem, remedy));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_of_the_daemon_and_its_version_are_reported() {
        let problem = |check: &str| (&Finding::error(check.to_owned().into(), "", "")).into();
        let mut status = GetStatusResponse {
            state: State::Active.into(),
            version: this_process::version().to_owned(),
            problems: vec![problem("managers"), problem("disk")],
            ..GetStatusResponse::default()
        };
        let found = |status: &GetStatusResponse| -> Vec<String> {
            let findings = check(status).into_iter();
            findings.map(|finding| finding.check.to_string()).collect()
        };
        assert_eq!(found(&status), ["managers"]);
        // Outside a swarm, only the differing version is reported.
        status.version = "0.0.1".to_owned();
        status.state = State::Inactive.into();
        assert_eq!(found(&status), ["version"]);
    }

    #[tokio::test]
    async fn closed_manager_port_is_reported() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let status =
            GetStatusResponse { managers: vec![address.clone()], ..GetStatusResponse::default() };
        assert!(unreachable_managers(&status).await.is_empty());
        drop(listener);
        let found = unreachable_managers(&status).await;
        assert!(found[0].problem.contains(&address), "{found:?}");
    }
}
