//! `swarmctl node add`: installs swarm on machines through SSH, and lets them join.
//!
//! All machines are checked before the first one changes. Machines that are already nodes of the
//! swarm only get the release, one after the other.

mod join;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::connection::daemon_address::SshHost;
use ctl_client::error::Error;
use ctl_client::node_checks;
use ctl_client::output;
use futures::StreamExt as _;
use proto::convert::NodeView;
use proto::daemon::UnlockRequest;
use proto::daemon::get_status_response::State;
use types::NodeId;
use types::finding::Check;

use self::join::{JoinFlags, Joiner};
use crate::health::{Expectation, sort_for_upgrade, wait_for_managers};
use crate::machine::{Machine, parse_hosts};
use crate::progress::{Line, Progress};
use crate::release::{Release, ReleaseFlags};
use crate::swarm::{Swarm, retry};

/// Maximum number of machines that install at the same time.
const INSTALLS_MAX: usize = 8;
/// Time limit for a node to be healthy again after an upgrade.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);

const RENAME: &str = "change it with `hostnamectl set-hostname NAME`";

/// Install swarm on machines through SSH, and add them as nodes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node add ssh://ubuntu@198.51.100.2 ssh://pi@home
  swarmctl node add --role manager --advertise-addr tailscale0 ssh://root@m2
  swarmctl node add --release target/dist ssh://root@n4

The user must be root, or may use sudo. Repeat an interrupted command to continue it. A machine that
is already a node of this swarm only gets the release.")]
pub struct Add {
    /// Machine, as ssh://[USER@]HOST[:PORT]
    #[arg(required = true, value_name = "MACHINE")]
    machines: Vec<String>,
    #[command(flatten)]
    join: JoinFlags,
    #[command(flatten)]
    release: ReleaseFlags,
}

/// A machine that has passed all checks.
struct Candidate {
    machine: Machine,
    /// The version that it needs; `None` if it has that of the release.
    version: Option<String>,
    /// Its node, if it is already in the swarm.
    member: Option<NodeView>,
}

impl Add {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        let hosts = parse_hosts(&self.machines)?;
        let release = self.release.open().await?;
        let swarm = Swarm::open(host).await?;
        let candidates = check_all(hosts, &swarm, &release).await?;
        let progress = Progress::new(candidates.iter().map(|candidate| candidate.machine.name()));
        let lines = candidates
            .iter()
            .enumerate()
            .map(|(position, candidate)| (candidate, progress.line(position)));
        Box::pin(upgrade_members(lines.clone(), &swarm, &release)).await?;

        let joiner = Joiner::new(&swarm, &self.join);
        let add = async |(candidate, line): (&Candidate, Line<'_>)| {
            let Candidate { machine, version, member } = candidate;
            if version.is_some() && member.is_none() {
                machine.install(&release, line).await?;
            }
            let node = joiner.join(machine, line).await?;
            host.remember_login(node, machine.host());
            Ok(node)
        };
        let adding = futures::stream::iter(lines.clone()).map(|entry| Box::pin(add(entry)));
        let results: Vec<Result<NodeId, Error>> = adding.buffered(INSTALLS_MAX).collect().await;
        let mut errors = vec![];
        let mut added = vec![];
        for ((candidate, line), result) in lines.zip(results) {
            match result {
                Ok(node) => added.push(node),
                Err(error) => {
                    line.show("failed");
                    errors.push(error.about(&candidate.machine.name()));
                }
            }
        }
        if !added.is_empty() {
            host.learn_managers(&swarm.connection().await?).await;
            errors.extend(check_paths(&swarm, &added).await.err());
        }
        Error::join(errors)
    }
}

/// Logs in to all machines, and fails with all their problems.
async fn check_all(
    hosts: Vec<SshHost>,
    swarm: &Swarm,
    release: &Release,
) -> Result<Vec<Candidate>, Error> {
    let nodes = swarm.nodes().await?;
    let mut candidates = vec![];
    let mut errors = vec![];
    // The machine that has each hostname so far.
    let mut hostnames = BTreeMap::new();
    for host in hosts {
        let name = host.to_string();
        let checked = Box::pin(check(host, swarm, &nodes, release)).await.and_then(|candidate| {
            let hostname = &candidate.machine.facts.hostname;
            match hostnames.insert(hostname.clone(), name.clone()) {
                Some(other) => Err(Error::Failed(format!(
                    "{other} has the same hostname {hostname:?}: if it is another machine, {RENAME}"
                ))),
                None => Ok(candidate),
            }
        });
        match checked {
            Ok(candidate) => candidates.push(candidate),
            Err(error) => errors.push(error.about(&name)),
        }
    }
    Error::join(errors)?;
    Ok(candidates)
}

async fn check(
    host: SshHost,
    swarm: &Swarm,
    nodes: &[NodeView],
    release: &Release,
) -> Result<Candidate, Error> {
    let machine = Machine::open(host).await?;
    crate::copy::check(swarm, &machine).await?;
    let hostname = &machine.facts.hostname;
    let namesake = nodes.iter().find(|view| view.node.hostname() == *hostname);
    let member = match machine.membership() {
        Some(status) if status.state() == State::Locked => {
            return Err(Error::Failed(
                "it is a locked manager: run `swarmctl unlock` there".to_owned(),
            ));
        }
        Some(status) => {
            let problem =
                "it is in another swarm, or was removed from this one: run `swarmctl leave` there";
            let found = nodes.iter().find(|view| view.node.id.as_str() == status.node_id);
            Some(found.ok_or_else(|| Error::Failed(problem.to_owned()))?)
        }
        // An interrupted installation has left the node without a daemon, so only its name is known.
        None if machine.facts.has_membership && machine.status.is_none() => namesake,
        None if namesake.is_some() => {
            return Err(Error::Failed(format!(
                "the swarm has a node with its hostname {hostname:?}: {RENAME}, or run `swarmctl node rm` \
                 for a node that no longer exists"
            )));
        }
        None => None,
    };
    let version = machine.needed_version(release).await?;
    release.check_addition(&machine.facts.variant(), member, nodes).await?;
    Ok(Candidate { machine, version, member: member.cloned() })
}

/// Installs the release on the machines that are nodes, in the order of `swarmctl upgrade`. They
/// may have a version that cannot return by itself, but SSH remains to repair them.
async fn upgrade_members<'a>(
    candidates: impl Iterator<Item = (&'a Candidate, Line<'a>)>,
    swarm: &Swarm,
    release: &Release,
) -> Result<(), Error> {
    let mut outdated: Vec<_> = candidates
        .filter_map(|(Candidate { machine, version, member }, line)| {
            Some((member.as_ref()?, version.as_ref()?, machine, line))
        })
        .collect();
    if outdated.is_empty() {
        return Ok(());
    }
    sort_for_upgrade(&mut outdated, |(view, ..)| view);
    let upgrade = async |view: &NodeView, version: &str, machine: &Machine, line: Line<'_>| {
        wait_for_managers(swarm, Some(view.node.id)).await?;
        let key = swarm.unlock_key().await?;
        let mut expectation = Expectation::new(swarm, view, version).await?;
        machine.install(release, line).await?;
        let (connection, status) = machine.daemon().await?;
        if status.state() == State::Locked {
            connection.daemon()?.unlock(UnlockRequest { key }).await?;
        }
        line.show("checking its health");
        retry(HEALTH_TIMEOUT, async || expectation.check(swarm).await).await
    };
    let upgrade_all = async {
        for (view, version, machine, line) in outdated {
            Box::pin(upgrade(view, version, machine, line))
                .await
                .map_err(|error| error.about(&machine.name()))?;
        }
        Ok(())
    };
    swarm.exclusively(upgrade_all).await
}

/// Runs the checks of `doctor` for the new nodes. Its warnings are shown, and its errors fail.
async fn check_paths(swarm: &Swarm, nodes: &[NodeId]) -> Result<(), Error> {
    let connection = swarm.connection().await?;
    let mut findings = node_checks::of_nodes(&connection, nodes).await?;
    // The other nodes may not have known the new ones yet.
    if findings.iter().any(|(_, finding)| finding.is_error || finding.check == Check::Mesh) {
        findings = node_checks::of_nodes(&connection, nodes).await?;
    }
    let mut errors = vec![];
    for (node, finding) in findings {
        let text = format!("{node}: {}: {}", finding.problem, finding.remedy);
        if finding.is_error {
            errors.push(Error::Failed(text));
        } else {
            output::note(format_args!("warning: {text}"));
        }
    }
    Error::join(errors)
}
