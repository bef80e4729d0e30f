//! `swarmctl upgrade`: installs a release on one node after the other.
//!
//! Each node protects itself, so this command may be killed at any time:
//!
//! ```text
//! client -> node   Install   the node saves its version, installs the new one, and restarts
//! client           waits until the node, its tasks and the managers are healthy for ten seconds
//! client -> node   Confirm   without it, the node installs the saved version again
//! ```

mod finish;
mod plan;

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::upload::Upload;
use proto::CONFIRM_SECONDS;
use proto::maintenance::{ConfirmRequest, GetStatusResponse, InstallRequest, Phase};
use tokio::time::{Instant, sleep};
use tonic::Code;

use self::plan::{Action, Step, Target};
use crate::health::{Expectation, begin_with_managers, wait_for_managers};
use crate::progress::{Line, Progress};
use crate::release::{Release, ReleaseFlags};
use crate::swarm::{POLL_INTERVAL, Swarm, retry};

/// The longest time that `deploy/upgrade.sh` takes besides the wait for a confirmation, on all but
/// very slow machines.
const INSTALL_TIME_MAX: Duration = Duration::from_secs(240);

const ROLLBACK_NOTE: &str = "A version refuses to start in a swarm that has used a later feature \
    level. Such a node then keeps its current version. See docs/howto/upgrade.md for what an earlier \
    version forgets.";

/// Install a new version on all nodes, one at a time
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl upgrade --plan
  swarmctl upgrade                           Install the release of this swarmctl
  swarmctl upgrade --release target/dist n4
  swarmctl upgrade --rollback                Undo the latest upgrade
  swarmctl upgrade --finish                  Turn on the new defaults, for good

Containers keep running. A node that is not healthy with the new version returns to its previous one
by itself, and the upgrade stops. Repeat an interrupted command to continue it.")]
pub struct Upgrade {
    /// Node ID, hostname or unique ID prefix [default: all nodes]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    release: ReleaseFlags,
    /// Show the versions and the order of the nodes, without changing anything
    #[arg(long)]
    plan: bool,
    /// Install the version that the latest upgrade has replaced
    #[arg(long, conflicts_with = "release")]
    rollback: bool,
    /// Turn on the defaults of this release, after which the previous one cannot return
    #[arg(long, conflicts_with_all = ["release", "rollback", "nodes", "return_after"])]
    finish: bool,
    /// With --finish, do not ask
    #[arg(short, long, requires = "finish")]
    yes: bool,
    /// Time after which a node that is not healthy returns to its previous version
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_seconds)]
    return_after: u32,
}

fn parse_seconds(text: &str) -> Result<u32, String> {
    let seconds = u32::try_from(types::duration::parse(text)?.as_secs()).unwrap_or(u32::MAX);
    if !CONFIRM_SECONDS.contains(&seconds) {
        return Err(format!("use {}s to {}s", CONFIRM_SECONDS.start(), CONFIRM_SECONDS.end()));
    }
    Ok(seconds)
}

impl Upgrade {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        if self.finish {
            return finish::run(&self, &host.connect().await?).await;
        }
        let release = if self.rollback { None } else { Some(self.release.open().await?) };
        let swarm = Swarm::open(host).await?;
        if self.plan {
            let steps = plan::create(&swarm, &self.nodes, release.as_ref()).await?;
            return Ok(output::write(&plan::table(&steps))?);
        }
        if self.rollback {
            output::note(ROLLBACK_NOTE);
        }
        swarm.exclusively(self.upgrade_all(&swarm, release.as_ref())).await
    }

    async fn upgrade_all(&self, swarm: &Swarm, release: Option<&Release>) -> Result<(), Error> {
        // The leader continues a reboot without the claim of its client.
        for view in swarm.nodes().await? {
            if view.node.drain.as_ref().is_some_and(types::drain::Drain::awaits_boot) {
                let name = view.node.hostname();
                return Err(Error::Failed(format!(
                    "node {name} is being rebooted: wait for that with `swarmctl node reboot {name}`"
                )));
            }
        }
        begin_with_managers(swarm).await?;
        let steps = plan::create(swarm, &self.nodes, release).await?;
        let progress = Progress::new(steps.iter().map(Step::name));
        let mut skipped = vec![];
        let mut kept = None;
        for (position, step) in steps.iter().enumerate() {
            let line = progress.line(position);
            match &step.action {
                Action::Keep => {
                    line.show(format_args!("keeps {}", step.view.node.engine_version()))
                }
                Action::Skip(reason) => {
                    line.show("skipped");
                    skipped.push(Error::Failed(format!("{} was skipped: {reason}", step.name())));
                }
                Action::Install(target) => {
                    let node = NodeUpgrade {
                        swarm,
                        step,
                        target,
                        line,
                        return_after: self.return_after,
                        is_file_kept: kept == Some(&target.variant),
                    };
                    Box::pin(node.run(release)).await.map_err(|error| error.about(&step.name()))?;
                    // A manager that restarts forgets the file.
                    kept = step.view.node.manager_status.is_none().then_some(&target.variant);
                }
            }
        }
        Error::join(skipped)
    }
}

struct NodeUpgrade<'a> {
    swarm: &'a Swarm,
    step: &'a Step,
    target: &'a Target,
    line: Line<'a>,
    /// In seconds.
    return_after: u32,
    /// Whether the manager probably has the file from the previous node.
    is_file_kept: bool,
}

impl NodeUpgrade<'_> {
    async fn run(&self, release: Option<&Release>) -> Result<(), Error> {
        let version = &self.target.version;
        let expectation = Expectation::new(self.swarm, &self.step.view, version).await?;
        // The upgrade of an interrupted command is continued if it has the same version.
        let status = retry(self.time_limit(), async || {
            let status = self.swarm.status(self.step.view.node.id).await?;
            if status.is_upgrading() && status.target_version != *version {
                self.line
                    .show(format_args!("waiting for its upgrade to {}", status.target_version));
                return Err(Error::Failed("an earlier upgrade does not end".to_owned()));
            }
            Ok(status)
        })
        .await?;
        if !status.is_upgrading() && status.version != *version {
            self.send(release).await?;
        }
        self.follow(expectation).await?;
        self.line.show(format_args!("has {version}"));
        Ok(())
    }

    fn time_limit(&self) -> Duration {
        // With a long time for the confirmation, the script also waits that long for the installer.
        2 * Duration::from_secs(self.return_after.into()) + INSTALL_TIME_MAX
    }

    /// Starts the installation. Without a release, that is a rollback.
    async fn send(&self, release: Option<&Release>) -> Result<(), Error> {
        let node = &self.step.view.node;
        let mut options = InstallRequest {
            version: self.target.version.clone(),
            confirm_seconds: self.return_after,
            ..InstallRequest::default()
        };
        if node.manager_status.is_some() {
            wait_for_managers(self.swarm, None).await?;
            options.unlock_key = self.swarm.unlock_key().await?;
        }
        let client = self.swarm.connection().await?.maintenance(node.id)?;
        let Some(release) = release else {
            client.install(tokio_stream::once(options)).await?;
            return Ok(());
        };
        self.line.show("uploading");
        let package = release.package(&self.target.variant).await?;
        options.sha256 = package.digest.hex();
        if self.is_file_kept {
            match client.install(tokio_stream::once(options.clone())).await {
                // The manager has not kept the file.
                Err(status) if status.code() == Code::NotFound => {}
                result => return Ok(result.map(drop)?),
            }
        }
        let to_request = |chunk: Option<Bytes>| match chunk {
            None => options.clone(),
            Some(chunk) => InstallRequest { chunk: chunk.into(), ..InstallRequest::default() },
        };
        let upload = Upload::open(&package.path).await?;
        upload.run(to_request, async |requests| client.install(requests).await).await.map(drop)
    }

    /// Confirms the new version once the node is healthy, and waits for the end of its upgrade.
    async fn follow(&self, mut expectation: Expectation) -> Result<(), Error> {
        let node = self.step.view.node.id;
        let version = &self.target.version;
        let deadline = Instant::now() + self.time_limit();
        // The last reason against a confirmation, and the last failure to reach the node.
        let mut problem = "its installation has failed, or its daemon does not start".to_owned();
        let mut silence = None;
        self.line.show("installing");
        while Instant::now() < deadline {
            // The node does not respond while its daemon restarts.
            let response = self.swarm.status(node).await;
            silence = response.as_ref().err().map(ToString::to_string);
            if let Ok(status) = response {
                match status.phase() {
                    Phase::Done if status.version == *version => return Ok(()),
                    Phase::Done | Phase::Returned | Phase::Failed => {
                        return Err(self.failure(&status, &problem));
                    }
                    Phase::Installing | Phase::Returning => {}
                    // The state of the swarm would only show the restart at the end of the wait.
                    Phase::Waiting if status.version != *version => {
                        problem = format!("the release has installed version {}", status.version);
                    }
                    Phase::Waiting => {
                        self.line.show("checking its health");
                        if let Err(error) = self.confirm_if_healthy(&mut expectation).await {
                            problem = error.to_string();
                        }
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        let problem = silence.unwrap_or(problem);
        Err(Error::Failed(format!("{problem}: see /var/lib/swarmd-upgrade/log on that machine")))
    }

    async fn confirm_if_healthy(&self, expectation: &mut Expectation) -> Result<(), Error> {
        expectation.check(self.swarm).await?;
        let request = ConfirmRequest { version: self.target.version.clone() };
        let node = self.step.view.node.id;
        self.swarm
            .call(async |connection| Ok(connection.maintenance(node)?.confirm(request).await?))
            .await
            .map(drop)
    }

    /// Shows the log of the node, and returns the error for the user.
    fn failure(&self, status: &GetStatusResponse, problem: &str) -> Error {
        self.line.show("failed");
        output::note_text(&status.log);
        let outcome = match status.phase() {
            Phase::Failed => {
                "its previous version could not be installed either: use `swarmctl node add`"
                    .to_owned()
            }
            _ => format!("it has returned to {}", status.version),
        };
        let version = &self.target.version;
        Error::Failed(format!(
            "version {version} was not confirmed ({problem}), and {outcome}; no further node was changed"
        ))
    }
}
