//! Checks out git repositories.
//!
//! The node's git runs in a container with the network of the build, where it sees the node's
//! programs and certificates, but neither its configuration nor its data.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use archive::{Descriptors, Node};
use dockerfile::Network;
use runtime::LayerMount;
use rustix::fs::OFlags;
use types::Platform;
use zeroize::Zeroizing;

use super::{Fetched, basic_authorization, first_secret};
use crate::error::Error;
use crate::job::Job;
use crate::plan::proxy_env;
use crate::program::{Mounts, Program};
use crate::remote::{Checkout, Remote};
use crate::step::{RunStep, StepMount};

const SCRIPT: &str = include_str!("checkout.sh");
/// Files of the node that git and ssh need, if they exist.
const NODE_PATHS: [&str; 14] = [
    "/usr",
    "/bin",
    "/lib",
    "/lib64",
    "/etc/alternatives",
    "/etc/ca-certificates",
    "/etc/crypto-policies",
    "/etc/ld.so.cache",
    "/etc/passwd",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/ssh/ssh_known_hosts",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
];
const ENV: [&str; 4] = [
    "GIT_ALLOW_PROTOCOL=https:http:ssh:git",
    "GIT_CONFIG_NOSYSTEM=1",
    "GIT_SSH_COMMAND=ssh -F /dev/null -o BatchMode=yes -o StrictHostKeyChecking=yes -o UserKnownHostsFile=/dev/null",
    "GIT_TERMINAL_PROMPT=0",
];
const HOST_KEY_ADVICE: &str = "; if the host's key is unknown, add the line of `ssh-keygen -F HOST` \
    on your machine to /etc/ssh/ssh_known_hosts on the node that builds";

/// Fills `fetched` with the files of a repository, none of which is newer than its commit.
pub(super) async fn check_out(
    job: &Job<'_>,
    remote: &Remote,
    checkout: &Checkout,
    mut fetched: Fetched,
    step_number: u32,
) -> Result<Fetched, Error> {
    let program = git_program(job, remote, checkout, fetched.temp_dir.path()).await?;
    let ended = program.run(job, step_number).await?;
    if ended.failure.is_some() {
        let is_ssh = remote.url.starts_with("ssh://") || !remote.url.contains("://");
        let advice = if is_ssh { HOST_KEY_ADVICE } else { "" };
        return Err(Error::Refused(format!("git has failed: see its output{advice}")));
    }
    drop(ended);
    let (commit, time) = read_commit(fetched.temp_dir.path())?;
    // Without a checksum, this prefix is empty, so that every commit matches.
    let expected = checkout.checksum.to_lowercase();
    if !commit.starts_with(&expected) {
        return Err(Error::Refused(format!("expected checksum to match {expected}, got {commit}")));
    }
    fetched.files = subdirectory(fetched.temp_dir.path(), &checkout.directory)?;
    fetched.latest_mtime = Some(time);
    Ok(fetched)
}

/// Prepares the container in which `SCRIPT` checks the repository out, to `work` as its `/work`.
async fn git_program(
    job: &Job<'_>,
    remote: &Remote,
    checkout: &Checkout,
    work: &Path,
) -> Result<Program, Error> {
    let reference = if checkout.reference.is_empty() { "HEAD" } else { &*checkout.reference };
    let submodules = (!checkout.without_submodules).to_string();
    let keep_git = checkout.keeps_git_directory.to_string();
    // "git" is the script's `$0`.
    let args = ["/bin/sh", "-c", SCRIPT, "git", &remote.url, reference, &submodules, &keep_git];
    let mut step = RunStep {
        args: args.map(str::to_owned).to_vec(),
        env: ENV.map(str::to_owned).to_vec(),
        proxies: proxy_env(&job.request.args),
        // `--network none` only applies to the programs of the Dockerfile, not to git.
        network: match job.request.network {
            Network::Default | Network::None => Network::Default,
            Network::Host => Network::Host,
        },
        hosts: job.request.hosts.clone(),
        platform: Platform::current(),
        ..RunStep::default()
    };
    let mut mounts = Mounts::new(job.resources.temp_dir()?);
    mounts.node_paths.extend(NODE_PATHS.into_iter().filter(|path| Path::new(path).exists()));
    let mount_at = |target: &str| StepMount {
        target: target.to_owned(),
        // Only the mount of the SSH agent uses the ID.
        id: "default".to_owned(),
        ..StepMount::default()
    };
    mounts.directories.push((mount_at("/work"), work.to_owned()));
    mounts.tmpfs.push(mount_at("/tmp"));
    match remote.url.split_once("://") {
        Some((scheme @ ("http" | "https"), _)) => {
            if let Some(authorization) = authorization(job, remote).await? {
                // The header is passed as a secret variable, so it is masked in the output.
                let key =
                    format!("GIT_CONFIG_KEY_0=http.{scheme}://{}/.extraHeader", remote.authority());
                step.env.extend(["GIT_CONFIG_COUNT=1".to_owned(), key]);
                let mount =
                    StepMount { env: "GIT_CONFIG_VALUE_0".to_owned(), ..StepMount::default() };
                let header = format!("Authorization: {}", *authorization);
                mounts.secrets.push((mount, Zeroizing::new(header.into_bytes())));
            }
        }
        // Other URLs may use SSH. The empty target selects the default path of the socket.
        Some(_) | None => mounts.add_ssh_agent(job, &mount_at("")).await?,
    }
    // The container has no image, so its root is empty. Its programs come from `NODE_PATHS`.
    let layers = job.resources.images().layer_directories(&[])?;
    Ok(Program { step, layers, mounts })
}

/// The authorization from the URL, or from the secrets with BuildKit's names. A token gets the user
/// name that GitHub expects.
async fn authorization(job: &Job<'_>, remote: &Remote) -> Result<Option<Zeroizing<String>>, Error> {
    if let Some(login) = &remote.login {
        return Ok(Some(basic_authorization(login)));
    }
    let ids = |name: &str| [format!("{name}.{}", remote.host()), name.to_owned()];
    if let Some(header) = first_secret(job, &ids("GIT_AUTH_HEADER")).await? {
        return Ok(Some(header));
    }
    let token = first_secret(job, &ids("GIT_AUTH_TOKEN")).await?;
    Ok(token.map(|token| basic_authorization(&format!("x-access-token:{}", *token))))
}

/// Reads the file `commit`, to which the script writes the hash and the time in seconds since 1970.
/// The container could have left a link, a device or a huge file. Malformed parts are empty or 0.
fn read_commit(work: &Path) -> Result<(String, i64), Error> {
    let failed = |error| Error::file("read the commit in", work, error);
    let opened = LayerMount::directory(work)?.open("commit", OFlags::PATH);
    let reopen = || Node::new(opened?)?.open_file(&Descriptors::open()?);
    let file = reopen().map_err(failed)?;
    let mut text = String::new();
    file.take(100).read_to_string(&mut text).map_err(failed)?;
    let (commit, time) = text.trim().split_once(' ').unwrap_or_default();
    Ok((commit.to_owned(), time.parse().unwrap_or_default()))
}

/// The path of a directory of the repository. Rejects symbolic links, which could lead out of it.
/// The parser of the URL has rejected `..`.
fn subdirectory(work: &Path, directory: &str) -> Result<PathBuf, Error> {
    let mut path = work.to_owned();
    let names = directory.split('/').filter(|name| !matches!(*name, "" | "."));
    for name in [super::FILES].into_iter().chain(names) {
        path.push(name);
        if !path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            return Err(Error::Refused(format!("the repository has no directory {directory:?}")));
        }
    }
    Ok(path)
}
