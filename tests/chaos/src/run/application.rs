//! Builds, deploys and removes the application.
//!
//! It consists of the stack `shop` (a web service, a database, a service that polls it and one that
//! shares its volume), the job `tick` that runs each minute, the config `register` that clients read
//! and write, and a local container on each node. All containers report to the *witness*, a socket
//! of the test.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use harness::TIMEOUT;
use harness::image::ImageRecipe;

use super::cluster::{Cluster, items, text};
use crate::history::node_name;

pub(super) const WEB_PORT: u16 = 8080;
pub(super) const VOLUME: &str = "shop_data";
/// The index of a node that is a manager until the faults begin.
pub(super) const FIRST_MANAGER: usize = 0;
pub(super) const SECRET_PREFIX: &str = "secret-of-the-shop-";
/// Timeout of a command that waits for tasks.
pub(super) const WORK_TIMEOUT: Duration = Duration::from_secs(45);
/// Makes such a command give up a little earlier by itself, so that its error names the tasks.
pub(super) const WAIT_FLAG: &str = "--wait-timeout 40s";
/// The time in which the managers have to learn of a new image.
const IMAGE_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The program of all containers, which is built into the same directory as the daemon.
pub(super) const PROGRAM: &str = "chaos-app";
/// The image of the local containers. No registry listens at this name.
pub(super) const LOCAL_IMAGE: &str = "localhost/local:1";

const DOCKERFILE: &str =
    "FROM scratch\nCOPY app /\nARG VERSION\nENV VERSION=$VERSION\nENTRYPOINT [\"/app\"]\n";

/// The variable parts of the compose file.
#[derive(Clone, Copy)]
pub(super) struct Deployment {
    pub(super) version: usize,
    pub(super) replicas: usize,
    pub(super) defect: Option<Defect>,
}

/// The way in which the tasks of a bad version fail.
#[derive(Clone, Copy)]
pub(super) enum Defect {
    Exits,
    NeverListens,
}

impl Deployment {
    pub(super) const FIRST: Self = Self { version: 1, replicas: 3, defect: None };

    /// Deploys the stack, without waiting for its tasks.
    pub(super) fn submit(self, cluster: &Cluster, manager: usize) -> Result<()> {
        // `BAD` selects the program's defect. A short timeout makes a bad version fail soon.
        let (bad, listen_timeout) = match self.defect {
            None => ("false", "5m"),
            Some(Defect::Exits) => ("true", "4s"),
            Some(Defect::NeverListens) => ("silent", "4s"),
        };
        let compose_text = include_str!("shop.yaml")
            .replace("$VERSION", &self.version.to_string())
            .replace("$REPLICAS", &self.replicas.to_string())
            .replace("$BAD", bad)
            .replace("$LISTEN_TIMEOUT", listen_timeout)
            .replace("$WITNESS", &witness_dir(cluster));
        std::fs::write(cluster.dir.join("shop.yaml"), compose_text)?;
        let deploy = || cluster.ctl(manager, &deploy_command(cluster));
        cluster.retry(IMAGE_REPORT_TIMEOUT, deploy).map(drop)
    }

    /// Deploys the stack, and repeats the command with `--wait` to wait for its tasks as users do.
    pub(super) fn deploy(self, cluster: &Cluster, manager: usize) -> Result<()> {
        self.submit(cluster, manager)?;
        let wait = format!("{} --quiet --wait {WAIT_FLAG}", deploy_command(cluster));
        cluster.ctl_within(WORK_TIMEOUT, manager, &wait).map(drop)
    }
}

fn deploy_command(cluster: &Cluster) -> String {
    let dir = cluster.dir.display();
    // The clients use both the published port and the route, and the operator changes services by hand.
    format!(
        "stack deploy shop --accept unprotected,undone --resolve-image changed -c {dir}/shop.yaml"
    )
}

/// Whether a volume has data that must survive the run.
pub(super) fn is_needed_volume(name: &str) -> bool {
    [VOLUME, "books_data", "diary_data", "wiki.dir.data", "wiki.files"].contains(&name)
        || ["votes-1", "votes-2", "votes-3"].contains(&name)
}

/// Whether a node has such a volume.
pub(super) fn has_data(cluster: &Cluster, node: usize) -> Result<bool> {
    let response = cluster.get(node, "volumes")?;
    Ok(items(&response["Volumes"]).iter().any(|volume| is_needed_volume(text(&volume["Name"]))))
}

/// The directory of the witness, to which containers report their start and end.
pub(super) fn witness_dir(cluster: &Cluster) -> String {
    format!("{}/witness", cluster.dir.display())
}

pub(super) fn witness_mount(cluster: &Cluster) -> String {
    let source = witness_dir(cluster);
    format!("--mount type=bind,source={source},target=/witness,readonly")
}

/// Writes the build context, starts the local containers and enables routes. Also runs a throwaway
/// service on all nodes, so that resources which a node creates at their first use are no leaks.
pub(super) fn prepare(cluster: &Cluster) -> Result<()> {
    let program = cluster.lab().programs().web.with_file_name(PROGRAM);
    let context = cluster.dir.join("context");
    std::fs::create_dir_all(&context)?;
    std::fs::copy(&program, context.join("app")).with_context(|| program.display().to_string())?;
    std::fs::write(context.join("Dockerfile"), DOCKERFILE)?;
    cluster.lab().load_image(&ImageRecipe {
        name: LOCAL_IMAGE,
        program: &program,
        command: &["/bin/chaos-app"],
        env: &[],
        check: &[],
    })?;
    let mount = witness_mount(cluster);
    for node in cluster.nodes() {
        let name = node_name(node);
        let run = format!(
            "run -d --name local --restart unless-stopped --env ROLE=Local --env NODE={name} \
             --env TASK=local-{name} {mount} {LOCAL_IMAGE}"
        );
        cluster.ctl_within(TIMEOUT, node, &run)?;
    }
    let enable_routes =
        format!("{} --route-constraint node.platform.os==linux", cluster.authority()?.consent);
    cluster.retry(TIMEOUT, || cluster.ctl(FIRST_MANAGER, &enable_routes))?;
    let create_network = "network create -d overlay --opt encrypted first";
    cluster.ctl_within(TIMEOUT, FIRST_MANAGER, create_network)?;
    let create = format!(
        "service create --name first --mode global --network first --publish {WEB_PORT}:{WEB_PORT} \
         --update-monitor 0s --volume /scratch {mount} {LOCAL_IMAGE}"
    );
    cluster.retry(IMAGE_REPORT_TIMEOUT, || cluster.ctl_within(TIMEOUT, FIRST_MANAGER, &create))?;
    cluster.ctl_within(TIMEOUT, FIRST_MANAGER, "service rm first")?;
    cluster.retry(TIMEOUT, || cluster.ctl(FIRST_MANAGER, "network rm first"))?;
    Ok(())
}

/// Builds the first versions on the last node, and creates everything that runs in the swarm.
pub(super) fn install(cluster: &Cluster) -> Result<()> {
    // Only the polling service uses version 0, so no other task spreads its image.
    for version in [0, 1] {
        build(cluster, cluster.addresses.len() - 1, version)?;
    }
    write_secret(cluster, "first")?;
    super::passwords::write_file(cluster)?;
    // On a busy machine, the first deployment can take longer than `WORK_TIMEOUT`.
    cluster.retry(TIMEOUT, || Deployment::FIRST.deploy(cluster, FIRST_MANAGER))?;
    let dir = cluster.dir.display();
    // Only the label matters, so any file can be the content.
    let register = format!("config create --label value=0 register {dir}/context/Dockerfile");
    cluster.ctl_within(TIMEOUT, FIRST_MANAGER, &register)?;
    let templates = "--env NODE={{.Node.Hostname}} --env TASK={{.Task.ID}}";
    let create_job = format!(
        "service create -d --name tick --mode replicated-job --schedule-overlap allow \
         --restart-delay 1s --env ROLE=Job {templates} {}",
        witness_mount(cluster)
    );
    let mut args = harness::words(&create_job);
    args.extend(["--schedule", "* * * * *", "localhost/shop:1"]);
    cluster.lab().node(FIRST_MANAGER).ctl(&args).map(drop)
}

pub(super) fn build(cluster: &Cluster, node: usize, version: usize) -> Result<()> {
    let dir = cluster.dir.display();
    let build =
        format!("build -q --build-arg VERSION={version} -t localhost/shop:{version} {dir}/context");
    cluster.ctl_within(WORK_TIMEOUT, node, &build).map(drop)
}

/// Changes the file of the secret, which the next deployment reads.
pub(super) fn write_secret(cluster: &Cluster, suffix: &str) -> Result<()> {
    let secret = format!("{SECRET_PREFIX}{suffix}");
    Ok(std::fs::write(cluster.dir.join("key"), secret)?)
}

/// Describes why the web service lacks a good version, or returns `None` if it has one. Fails while
/// an update or a rollback is in progress.
pub(super) fn web_problem(cluster: &Cluster) -> Result<Option<String>> {
    let web = cluster.get(cluster.manager()?, "services/shop_web")?;
    let status = &web["UpdateStatus"];
    let state = status["State"].as_str().unwrap_or("completed"); // Absent before the first update.
    ensure!(
        !matches!(state, "updating" | "rollback_started"),
        "the update of the web service has not ended: {status}"
    );
    let variables = items(&web["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"]);
    let is_bad = !variables.iter().any(|variable| variable == "BAD=false");
    let quality = if is_bad { "bad" } else { "good" };
    let has_problem = is_bad || !state.ends_with("completed");
    Ok(has_problem.then(|| format!("the web service has a {quality} spec and the status {status}")))
}

/// Fails unless all tasks of the web service have a good version.
pub(super) fn expect_good_web(cluster: &Cluster) -> Result<()> {
    web_problem(cluster)?.map_or(Ok(()), |problem| Err(anyhow!(problem)))
}

/// Removes everything that [`install`] and the simulated users have created.
pub(super) fn remove(cluster: &Cluster) -> Result<()> {
    let manager = cluster.retry(TIMEOUT, || cluster.manager())?;
    cluster.ctl_within(TIMEOUT, manager, "service rm tick")?;
    cluster.ctl_within(TIMEOUT, manager, "stack rm --wait shop wiki books")?;
    for node in cluster.nodes() {
        cluster.retry(WORK_TIMEOUT, || {
            cluster.ctl(node, "volume prune --all --force")?;
            let left = cluster.ctl(node, "volume ls --quiet")?;
            ensure!(left.trim().is_empty(), "{} keeps {left}", node_name(node));
            Ok(())
        })?;
    }
    cluster.retry(WORK_TIMEOUT, || cluster.ctl(manager, "volume trash --empty --force")).map(drop)
}
