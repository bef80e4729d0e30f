//! Decides for each node whether an upgrade installs anything, and in which order.

use ctl_client::error::Error;
use ctl_client::output;
use futures::future::join_all;
use proto::convert::NodeView;
use proto::maintenance::{GetStatusResponse, Installation};
use types::feature_level::{PREVIOUS_LEVEL, check_next_release, release_number};

use crate::facts::{MANAGED_BY_APT, lack_of_space};
use crate::health::sort_for_upgrade;
use crate::release::{Release, Variant};
use crate::swarm::Swarm;

pub(super) struct Step {
    pub(super) view: NodeView,
    pub(super) action: Action,
}

impl Step {
    pub(super) fn name(&self) -> String {
        self.view.node.hostname()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    Install(Target),
    /// The node may need the version, but cannot get it for this reason.
    Skip(&'static str),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) version: String,
    pub(super) variant: Variant,
    /// Whether an earlier command has left an upgrade unfinished.
    is_started: bool,
}

/// Plans the upgrade of the nodes with these names or IDs, or of all. Without a release, it is a
/// rollback. Fails with the problems of all nodes.
pub(super) async fn create(
    swarm: &Swarm,
    keys: &[String],
    release: Option<&Release>,
) -> Result<Vec<Step>, Error> {
    let mut views = swarm.select(keys).await?;
    sort_for_upgrade(&mut views, |view| view);
    let inspected = join_all(views.iter().map(|view| swarm.inspect(view))).await;
    let statuses: Vec<_> = inspected.iter().flatten().flatten().collect();
    let rolled_back = latest_version(&statuses).map(str::to_owned);
    if release.is_none() && rolled_back.is_none() {
        return Err(Error::Failed("no node has a previous version: use --release".to_owned()));
    }
    if release.is_none() {
        check_way_back(swarm.level, &statuses)?;
    }
    let mut steps = vec![];
    let mut errors = vec![];
    for (view, inspection) in views.into_iter().zip(inspected) {
        let action = match inspection {
            Ok(Ok(status)) => {
                let decided = decide(&status, release, rolled_back.as_deref()).await;
                decided.map_err(|error| error.about(&view.node.hostname()))
            }
            Ok(Err(reason)) => Ok(Action::Skip(reason)),
            Err(error) => Err(error),
        };
        match action {
            Ok(action) => steps.push(Step { view, action }),
            Err(error) => errors.push(error),
        }
    }
    Error::join(errors)?;
    // An unfinished upgrade comes first, so that no second node gets a release that is broken.
    steps.sort_by_key(|step| !matches!(&step.action, Action::Install(target) if target.is_started));
    Ok(steps)
}

/// Fails if a rollback would install a release that rejects the swarm. Another build of the same
/// release has the same level.
fn check_way_back(level: u32, statuses: &[&GetStatusResponse]) -> Result<(), Error> {
    let release = |version: &str| release_number(version).into_iter().take(2).collect::<Vec<_>>();
    let latest = latest_version(statuses);
    let mut returning = statuses.iter().filter(|status| {
        !status.previous_version.is_empty() && Some(status.version.as_str()) == latest
    });
    match returning.find(|status| release(&status.previous_version) < release(&status.version)) {
        Some(status) if level > PREVIOUS_LEVEL => Err(Error::Failed(format!(
            "the swarm uses features that version {} lacks, so it cannot return: restore a backup \
             from before the upgrade instead",
            status.previous_version
        ))),
        Some(_) | None => Ok(()),
    }
}

/// The version that the latest upgrade has installed. If that upgrade stopped halfway, a rollback
/// must leave the other nodes alone, although they also have a previous version.
fn latest_version<'a>(statuses: &[&'a GetStatusResponse]) -> Option<&'a str> {
    let upgraded = statuses.iter().filter(|status| !status.previous_version.is_empty());
    upgraded.max_by_key(|status| status.replaced_at).map(|status| status.version.as_str())
}

async fn decide(
    status: &GetStatusResponse,
    release: Option<&Release>,
    rolled_back: Option<&str>,
) -> Result<Action, Error> {
    let variant =
        Variant { architecture: status.architecture.clone(), installation: status.installation() };
    let version = match release {
        Some(release) => {
            let version = release.version(&variant, &status.version).await?;
            release.check_upgrade(&version, &status.version)?;
            check_next_release(&status.version, &version).map_err(Error::Failed)?;
            version
        }
        None if rolled_back == Some(&status.version) && !status.previous_version.is_empty() => {
            status.previous_version.clone()
        }
        None => status.version.clone(),
    };
    let is_started = status.is_upgrading();
    if version == status.version && !is_started {
        return Ok(Action::Keep);
    }
    match status.installation() {
        Installation::Other => {
            Ok(Action::Skip("it was installed neither by install.sh nor as a package"))
        }
        Installation::Apt => Ok(Action::Skip(MANAGED_BY_APT)),
        Installation::Archive | Installation::Deb | Installation::Rpm => {
            if !is_started && let Some(problem) = lack_of_space(status.free_bytes) {
                return Err(Error::Failed(problem));
            }
            // All files are verified before the first node changes.
            if let Some(release) = release {
                release.package(&variant).await?;
            }
            Ok(Action::Install(Target { version, variant, is_started }))
        }
    }
}

pub(super) fn table(steps: &[Step]) -> String {
    let header = ["NODE", "ROLE", "VERSION", "ACTION"].map(str::to_owned).to_vec();
    let row = |step: &Step| {
        let node = &step.view.node;
        let action = match &step.action {
            Action::Keep => "none".to_owned(),
            Action::Install(target) => format!("install {}", target.version),
            Action::Skip(reason) => format!("skip: {reason}"),
        };
        let cells =
            [step.name(), node.spec.role.to_string(), node.engine_version().to_owned(), action];
        cells.iter().map(|cell| types::escape::value(cell).into_owned()).collect()
    };
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(steps.iter().map(row)).collect();
    output::table::table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rollback_only_undoes_the_latest_upgrade() {
        let status = |previous: &str, version: &str, replaced_at| GetStatusResponse {
            previous_version: previous.to_owned(),
            version: version.to_owned(),
            replaced_at,
            installation: Installation::Archive.into(),
            free_bytes: u64::MAX,
            ..GetStatusResponse::default()
        };
        // The upgrade to 3 has only reached the first node. The last node is new.
        let statuses = [status("2", "3", 20), status("1", "2", 10), status("", "3", 0)];
        let latest = latest_version(&statuses.each_ref());
        let mut versions = vec![];
        for status in &statuses {
            versions.push(match decide(status, None, latest).await.unwrap() {
                Action::Install(target) => target.version,
                other => format!("{other:?}"),
            });
        }
        assert_eq!(versions, ["2", "Keep", "Keep"]);
    }

    #[test]
    fn new_feature_only_ends_the_way_back_to_another_release() {
        for (previous, level, is_allowed) in [
            ("0.5.0", PREVIOUS_LEVEL, true),
            ("0.5.0", PREVIOUS_LEVEL + 1, false),
            ("0.6.0+1a2b3c4d", PREVIOUS_LEVEL + 1, true),
        ] {
            let status = GetStatusResponse {
                previous_version: previous.to_owned(),
                version: "0.6.1".to_owned(),
                ..GetStatusResponse::default()
            };
            assert_eq!(check_way_back(level, &[&status]).is_ok(), is_allowed, "{previous} {level}");
        }
    }
}
