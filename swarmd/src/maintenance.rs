//! Upgrades and reboots of this machine, which `swarmctl upgrade` and the leader request.
//!
//! The script `deploy/upgrade.sh` does the work, because it must outlive this daemon. Both share
//! the files in [`DIR`]:
//!
//! ```text
//! Install     the old daemon writes `incoming`, and starts the script
//!             the script installs it, and writes `waiting` to `phase`
//! GetStatus   the new daemon reads `phase`
//! Confirm     the new daemon creates `verdict`. After its time limit, the script does that instead
//! ```

mod latest_upload;

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use proto::maintenance::maintenance_server::Maintenance;
use proto::maintenance::{
    ClaimRequest, ClaimResponse, ConfirmRequest, ConfirmResponse, GetStatusRequest,
    GetStatusResponse, InstallRequest, InstallResponse, Installation, Phase, RebootRequest,
    RebootResponse,
};
use proto::rpc::Streaming;
use proto::{CONFIRM_SECONDS, UPGRADE_FREE_BYTES_MIN};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tonic::{Request, Response, Status};
use types::Timestamp;
use types::feature_level::check_next_release;
use worker::Engine;
use worker::host_check::{self, UPGRADE_DIR as DIR};
use zeroize::Zeroizing;

pub(crate) use self::latest_upload::LatestUpload;

const CLAIM_DURATION: Duration = Duration::from_secs(10);
/// Maximum size of the file of a release. Real ones have a tenth of that.
const FILE_BYTES_MAX: usize = 400 << 20;
/// Time limit for the next chunk. An upload that hangs would otherwise block all later ones.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);
const DATAPATH_TIMEOUT: Duration = Duration::from_secs(10);
const LOG_LINES: usize = 30;

pub(crate) struct MaintenanceService {
    /// The socket of this daemon, through which the script unlocks its successor.
    socket: PathBuf,
    /// The client that has reserved this node, and when it last did.
    claim: parking_lot::Mutex<Option<(String, Instant)>>,
    /// Locked during an upload.
    upload: tokio::sync::Mutex<()>,
    pub(crate) latest_upload: LatestUpload,
    engine: Engine,
}

impl MaintenanceService {
    pub(crate) fn new(socket: &Path, engine: &Engine) -> Self {
        Self {
            socket: socket.to_owned(),
            claim: Default::default(),
            upload: Default::default(),
            latest_upload: LatestUpload::default(),
            engine: engine.clone(),
        }
    }

    /// Fails unless the datapath process of this version responds, or none is needed. The managers
    /// cannot see that, because the process of the earlier version keeps the networks working.
    async fn check_datapath(&self) -> Result<(), Status> {
        let parts = self.engine.containers.as_ref();
        let Some(datapath) = parts.and_then(|parts| parts.networks.datapath()) else {
            return Ok(());
        };
        match tokio::time::timeout(DATAPATH_TIMEOUT, datapath.status()).await {
            Ok(Ok(_status)) => Ok(()),
            Ok(Err(error)) => Err(Status::failed_precondition(failure::chain(&error))),
            Err(_) => Err(Status::failed_precondition("the datapath process does not respond")),
        }
    }
}

#[boxed::future]
impl Maintenance for MaintenanceService {
    async fn get_status(
        &self,
        request: Request<GetStatusRequest>,
    ) -> Result<Response<GetStatusResponse>, Status> {
        let mut status = read_status();
        if status.is_upgrading() {
            // This replaces a script that was killed.
            run_script(&["resume"], "").await?;
        }
        if request.into_inner().with_installation && script().is_some() {
            let name = run_script(&["installation"], "").await?.to_uppercase();
            let installation =
                Installation::from_str_name(&format!("INSTALLATION_{}", name.trim()));
            status.set_installation(installation.unwrap_or(Installation::Other));
            status.free_bytes = free_bytes()?;
        }
        Ok(Response::new(status))
    }

    async fn claim(
        &self,
        request: Request<ClaimRequest>,
    ) -> Result<Response<ClaimResponse>, Status> {
        let ClaimRequest { client, release } = request.into_inner();
        let mut claim = self.claim.lock();
        if claim
            .as_ref()
            .is_some_and(|(owner, at)| *owner != client && at.elapsed() < CLAIM_DURATION)
        {
            return Err(Status::aborted("another client is upgrading or rebooting nodes"));
        }
        if release {
            self.latest_upload.forget();
        }
        *claim = (!release).then(|| (client, Instant::now()));
        Ok(Response::new(ClaimResponse {}))
    }

    async fn install(
        &self,
        request: Request<Streaming<InstallRequest>>,
    ) -> Result<Response<InstallResponse>, Status> {
        let mut messages = request.into_inner();
        let options = next_message(&mut messages).await?.unwrap_or_default();
        let unlock_key = Zeroizing::new(options.unlock_key);
        let busy = || Status::aborted("this node is already being upgraded");
        let _upload = self.upload.try_lock().map_err(|_| busy())?;
        let status = read_status();
        if status.is_upgrading() {
            return Err(busy());
        }
        check_install(&status, &options.version, &options.sha256, options.confirm_seconds)?;
        files::create_private_dir(Path::new(DIR)).map_err(failed_to("create"))?;
        if !options.sha256.is_empty() {
            let path = Path::new(DIR).join("incoming");
            // A partial file would only take space.
            receive(&mut messages, &path).await.inspect_err(|_| drop(files::remove(&path)))?;
        }
        let seconds = options.confirm_seconds.to_string();
        let socket = self.socket.to_string_lossy();
        run_script(&["start", &options.version, &options.sha256, &seconds, &socket], &unlock_key)
            .await?;
        tracing::warn!(version = options.version, "installing another version");
        Ok(Response::new(InstallResponse {}))
    }

    async fn confirm(
        &self,
        request: Request<ConfirmRequest>,
    ) -> Result<Response<ConfirmResponse>, Status> {
        let version = request.into_inner().version;
        let status = read_status();
        let is_installed = status.version == version && status.target_version == version;
        if !is_installed || !matches!(status.phase(), Phase::Waiting | Phase::Done) {
            let problem = format!("no upgrade to version {version:?} waits for its confirmation");
            return Err(Status::failed_precondition(problem));
        }
        self.check_datapath().await?;
        let verdict = Path::new(DIR).join("verdict");
        match std::os::unix::fs::symlink("confirmed", &verdict) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created
                .and_then(|()| files::sync_dir(Path::new(DIR)))
                .map_err(failed_to("write to"))?,
        }
        if verdict.read_link().map_err(failed_to("read"))? != Path::new("confirmed") {
            return Err(Status::failed_precondition("the time for the confirmation is over"));
        }
        Ok(Response::new(ConfirmResponse {}))
    }

    async fn reboot(&self, _: Request<RebootRequest>) -> Result<Response<RebootResponse>, Status> {
        reboot().await?;
        Ok(Response::new(RebootResponse {}))
    }
}

/// Lets the machine reboot in a moment.
pub(crate) async fn reboot() -> Result<(), Status> {
    if read_status().is_upgrading() {
        return Err(Status::aborted("this node is being upgraded"));
    }
    run_script(&["reboot"], "").await?;
    tracing::warn!("rebooting the machine");
    Ok(())
}

/// The script of the installation to which this daemon belongs. A daemon of the demo has none, and
/// so cannot change or reboot the machine on which it runs.
fn script() -> Option<PathBuf> {
    let program = std::env::current_exe().ok().filter(|_| host_check::is_installed())?;
    Some(program.ancestors().nth(2)?.join("lib/swarmd/upgrade")).filter(|path| path.exists())
}

/// Fails if this daemon was installed by an upgrade that has skipped a release, and that can still
/// be undone. An earlier `swarmctl` installs any release. If the daemon exits before it opens its
/// state, the script returns the node to its version.
pub fn check_upgrade() -> Result<(), String> {
    script().map_or(Ok(()), |_| check_upgrade_in(Path::new(DIR), this_process::version()))
}

fn check_upgrade_in(dir: &Path, version: &str) -> Result<(), String> {
    let is_confirmed = dir.join("verdict").read_link().is_ok_and(|to| to == Path::new("confirmed"));
    // The script keeps the bundle `saved` until the upgrade has ended. After a failed return, it
    // stays for the administrator, who may install any version by hand.
    let has_failed =
        std::fs::read_to_string(dir.join("phase")).is_ok_and(|name| name == "failed\n");
    match std::fs::read_to_string(dir.join("saved/version")) {
        Ok(replaced) if !is_confirmed && !has_failed => {
            check_next_release(replaced.trim(), version)
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

fn not_installed() -> Status {
    Status::failed_precondition("this daemon was installed neither by install.sh nor as a package")
}

/// Runs a command of the script, and returns its output.
async fn run_script(arguments: &[&str], input: &str) -> Result<String, Status> {
    let mut shell = Command::new("/bin/sh");
    shell.arg(script().ok_or_else(not_installed)?).args(arguments).env_clear();
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let failed =
        |error| Status::internal(format!("failed to run the script for upgrades: {error}"));
    let mut child = shell.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A script that has not read its input explains that by its exit code.
        drop(stdin.write_all(input.as_bytes()).await);
    }
    let output = child.wait_with_output().await.map_err(failed)?;
    if !output.status.success() {
        return Err(Status::failed_precondition(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The status without the fields of `with_installation`. Missing files count as empty.
fn read_status() -> GetStatusResponse {
    // The directory belongs to the installation of this machine.
    let dir = script().map(|_| Path::new(DIR));
    let read = |name: &str| {
        let content = dir.and_then(|dir| std::fs::read(dir.join(name)).ok());
        String::from_utf8_lossy(&content.unwrap_or_default()).into_owned()
    };
    let first_line = |name: &str| read(name).lines().next().unwrap_or_default().to_owned();
    let phase = match first_line("phase").as_str() {
        "saving" | "installing" => Phase::Installing,
        "waiting" => Phase::Waiting,
        "returning" => Phase::Returning,
        "returned" => Phase::Returned,
        "failed" => Phase::Failed,
        _ => Phase::Done,
    };
    let log =
        if matches!(phase, Phase::Returned | Phase::Failed) { read("log") } else { String::new() };
    let lines: Vec<&str> = log.lines().collect();
    let replaced = dir.and_then(|dir| dir.join("previous/version").metadata().ok());
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    GetStatusResponse {
        version: this_process::version().to_owned(),
        architecture: std::env::consts::ARCH.to_owned(),
        phase: phase.into(),
        target_version: first_line("request"),
        log: lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"),
        previous_version: first_line("previous/version"),
        replaced_at: replaced.map_or(0, |file| Timestamp::from_secs(file.mtime().unsigned_abs()).0),
        boot_id: boot_id.unwrap_or_default().trim().to_owned(),
        reboot_reason: host_check::reboot_reason().unwrap_or_default().to_owned(),
        ..GetStatusResponse::default()
    }
}

fn free_bytes() -> Result<u64, Status> {
    let mut least = u64::MAX;
    for path in ["/var/lib", "/usr/local", "/usr"] {
        let space = rustix::fs::statvfs(path)
            .map_err(|error| Status::internal(format!("{path}: {error}")))?;
        least = least.min(space.f_bavail.saturating_mul(space.f_frsize));
    }
    Ok(least)
}

/// Checks a request before anything is written. An empty `sha256` requests a rollback.
fn check_install(
    status: &GetStatusResponse,
    version: &str,
    sha256: &str,
    confirm_seconds: u32,
) -> Result<(), Status> {
    if version.is_empty() || !version.bytes().all(|byte| byte.is_ascii_graphic()) {
        let problem = format!("invalid version {version:?}: use one word, such as 0.3.0");
        return Err(Status::invalid_argument(problem));
    }
    if !CONFIRM_SECONDS.contains(&confirm_seconds) {
        let problem = format!("invalid confirm_seconds {confirm_seconds}: use {CONFIRM_SECONDS:?}");
        return Err(Status::invalid_argument(problem));
    }
    script().ok_or_else(not_installed)?;
    if sha256.is_empty() && status.previous_version != version {
        return Err(Status::failed_precondition(format!("{version} is not the previous version")));
    }
    if free_bytes()? < UPGRADE_FREE_BYTES_MIN {
        let needed = syntax::human::memory(UPGRADE_FREE_BYTES_MIN);
        return Err(Status::resource_exhausted(format!(
            "/usr and /var/lib need {needed} of free space"
        )));
    }
    Ok(())
}

async fn next_message(
    messages: &mut Streaming<InstallRequest>,
) -> Result<Option<InstallRequest>, Status> {
    let message = tokio::time::timeout(CHUNK_TIMEOUT, messages.message()).await;
    message.map_err(|_| Status::deadline_exceeded("the upload has stopped"))?
}

async fn receive(messages: &mut Streaming<InstallRequest>, path: &Path) -> Result<(), Status> {
    let mut file = tokio::fs::File::create(path).await.map_err(failed_to("write to"))?;
    let mut size = 0;
    while let Some(InstallRequest { chunk, .. }) = next_message(messages).await? {
        size += chunk.len();
        if size > FILE_BYTES_MAX {
            let problem = format!("the file is larger than {} MiB", FILE_BYTES_MAX >> 20);
            return Err(Status::invalid_argument(problem));
        }
        file.write_all(&chunk).await.map_err(failed_to("write to"))?;
    }
    if size == 0 {
        return Err(Status::not_found("the manager has not kept the file: send it again"));
    }
    file.flush().await.map_err(failed_to("write to"))
}

fn failed_to(action: &'static str) -> impl Fn(io::Error) -> Status {
    move |error| Status::internal(format!("failed to {action} {DIR}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_refuses_an_unconfirmed_upgrade_that_has_skipped_a_release() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        check_upgrade_in(dir, "0.8.0").unwrap();
        std::fs::create_dir(dir.join("saved")).unwrap();
        std::fs::write(dir.join("saved/version"), "0.6.0+1a2b3c4d\n").unwrap();
        std::fs::write(dir.join("phase"), "installing\n").unwrap();
        check_upgrade_in(dir, "0.7.0").unwrap();
        assert!(check_upgrade_in(dir, "0.8.0").unwrap_err().contains("skips a release"));
        std::os::unix::fs::symlink("confirmed", dir.join("verdict")).unwrap();
        check_upgrade_in(dir, "0.8.0").unwrap();
    }
}
