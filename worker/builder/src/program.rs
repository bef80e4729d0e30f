//! Runs the programs of `RUN` instructions in containers.

mod agent;
mod caches;
mod mask;
mod mounts;
mod owners;
mod spec;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use background::blocking;
use dockerfile::Network;
use network_services::{
    ContainerNetworks, Networks, Sandbox, forwarded_resolv_conf, reachable_resolv_conf,
};
use runtime::spec::Dns;
use runtime::user_namespace::IdRange;
use runtime::{
    Container, ExecEvent, ExecProcess, ProgramSource, Runtime, RuntimeOptions, RuntimeSpec,
};
use tokio::sync::OnceCell;
use tokio_util::task::TaskTracker;
use types::blocked::Blocked;
use types::container_spec::DnsConfig;
use types::id::OsRandom;
use types::local::LocalSpec;
use types::{Platform, TaskId};

use crate::client::{Client, Event};
use crate::error::{Error, ProgramFailure};
use crate::job::Job;
use crate::request::ShellOptions;
use crate::step::{RunStep, StepMount};
use agent::AgentSocket;
pub(crate) use caches::CacheMounts;
use mask::Mask;
pub(crate) use mounts::{Mounts, make_overlay_directories};
pub(crate) use spec::check_hosts_and_ulimits;

/// Settings for the containers in which `RUN` instructions execute.
#[derive(Clone)]
pub struct ProgramOptions {
    /// The executable that becomes the parent process of each container.
    pub shim: ProgramSource,
    /// Parent cgroup of the containers, which no other runtime uses.
    pub cgroup_parent: String,
    /// The host IDs of a user namespace for the containers; `None` runs them without one.
    pub userns_remap: Option<IdRange>,
    pub selinux_enabled: bool,
    /// The networks of the node. With `None`, programs only have a loopback interface.
    pub networks: Option<Arc<Networks>>,
}

/// Runs programs. Opens the runtime when the first one starts.
pub(crate) struct ProgramRunner {
    options: ProgramOptions,
    /// The state of the containers.
    directory: PathBuf,
    runtime: OnceCell<Runtime>,
    /// Creations and removals of containers, which continue if their build is canceled.
    background_tasks: TaskTracker,
}

/// A program with its files.
pub(crate) struct Program {
    pub(crate) step: RunStep,
    /// The directories of the layers, topmost first.
    pub(crate) layers: Vec<PathBuf>,
    pub(crate) mounts: Mounts,
}

/// A program that has ended. Dropping it removes its container.
pub(crate) struct EndedProgram {
    /// The files that it has changed, as a layer.
    pub(crate) layer: PathBuf,
    /// Why the program was not successful; `None` after a success.
    pub(crate) failure: Option<Error>,
    userns_remap: Option<IdRange>,
    _guard: ContainerGuard,
}

impl EndedProgram {
    /// Gives the files of the layer the owners that they had in the container. Blocks.
    pub(crate) fn restore_owners(&self) -> Result<(), Error> {
        let restored =
            self.userns_remap.map_or(Ok(()), |ids| owners::restore(&self.layer, ids.into()));
        restored.map_err(|error| Error::file("set the owners in", &self.layer, error))
    }
}

/// The container of a step. Dropping it removes the container, its network and its mounts.
struct ContainerGuard {
    id: TaskId,
    container: Option<Container>,
    networks: Option<Arc<Networks>>,
    /// The mounts, which are removed after the container.
    mounts: Arc<Mounts>,
    background_tasks: TaskTracker,
}

impl Drop for ContainerGuard {
    fn drop(&mut self) {
        let id = self.id;
        let container = self.container.take();
        let networks = self.networks.take();
        let mounts = Arc::clone(&self.mounts);
        self.background_tasks.spawn(async move {
            if let Some(container) = container
                && let Err(error) = container.remove().await
            {
                tracing::warn!(%error, "failed to remove the container of a build");
            }
            if let Some(networks) = networks {
                networks.remove_container(id);
                if let Err(error) = networks.release(id).await {
                    tracing::warn!(%error, "failed to release the network of a build");
                }
            }
            blocking(move || drop(mounts)).await;
        });
    }
}

impl ProgramRunner {
    pub(crate) fn new(directory: &Path, options: ProgramOptions) -> Self {
        Self {
            options,
            directory: directory.to_owned(),
            runtime: OnceCell::new(),
            background_tasks: TaskTracker::new(),
        }
    }

    /// Opens the runtime, and removes the containers of a daemon that has crashed.
    async fn open(&self) -> Result<Runtime, Error> {
        let options = RuntimeOptions {
            shim: self.options.shim.clone(),
            state_dir: self.directory.clone(),
            cgroup_parent: self.options.cgroup_parent.clone(),
            userns_remap: self.options.userns_remap,
            selinux_enabled: self.options.selinux_enabled,
        };
        Ok(Runtime::open_empty(options).await?)
    }

    pub(crate) fn has_user_namespace(&self) -> bool {
        self.options.userns_remap.is_some()
    }
}

impl Mounts {
    /// Adds the socket of an SSH agent, if the client has it.
    pub(crate) async fn add_ssh_agent(
        &mut self,
        job: &Job<'_>,
        mount: &StepMount,
    ) -> Result<(), Error> {
        let id = &mount.id;
        if job.client.has_agent(id).await {
            let ids = job.resources.programs.options.userns_remap;
            let socket = AgentSocket::open(self.scratch(), self.agents.len(), mount, ids)?;
            self.agents.push(socket);
        } else if mount.is_required {
            return Err(Error::Refused(format!("SSH agent {id}: not found: use `--ssh {id}`")));
        }
        Ok(())
    }
}

impl Program {
    /// Runs the program to its end, and sends its output to the client as that of this step.
    pub(crate) async fn run(self, job: &Job<'_>, step_number: u32) -> Result<EndedProgram, Error> {
        let spec = spec::spec(&self.step, &job.request)?;
        let step = self.step.clone();
        let (guard, container, process) = Box::pin(self.start(job, spec)).await?;
        tokio::select! {
            result = forward_output(process, &guard.mounts, job.client, step_number) => result?,
            never = agent::serve_all(&guard.mounts.agents, job.client) => match never {},
        }
        let (status, layer) = container.finish_layer().await?;
        let reason = match status.code {
            code if status.oom_killed => Some(ProgramFailure::OutOfMemory(code)),
            0 => None,
            code => Some(ProgramFailure::Exited(code)),
        };
        let failure = reason.map(|reason| Error::Program { program: step.args.join(" "), reason });
        let userns_remap = job.resources.programs.options.userns_remap;
        Ok(EndedProgram { layer, failure, userns_remap, _guard: guard })
    }

    /// Runs an interactive shell instead of the program, with the same files and mounts.
    pub(crate) async fn shell(mut self, job: &Job<'_>, options: ShellOptions) -> Result<(), Error> {
        self.step.args = vec!["/bin/sh".to_owned()];
        let spec = RuntimeSpec {
            tty: options.has_terminal,
            open_stdin: true,
            ..spec::spec(&self.step, &job.request)?
        };
        let (guard, _, process) = Box::pin(self.start(job, spec)).await?;
        tokio::select! {
            () = job.client.shell(process) => Ok(()),
            never = agent::serve_all(&guard.mounts.agents, job.client) => match never {},
        }
    }

    /// Starts the container with its mounts and network. Callers box this large future.
    async fn start(
        self,
        job: &Job<'_>,
        mut spec: RuntimeSpec,
    ) -> Result<(ContainerGuard, Container, ExecProcess), Error> {
        let programs = &job.resources.programs;
        let step = self.step;
        if step.is_insecure && programs.has_user_namespace() {
            let problem = "--security=insecure is not possible on a node with --userns-remap";
            return Err(Error::Refused(problem.to_owned()));
        }
        let runtime = programs.runtime.get_or_try_init(|| programs.open()).await?;
        let (secrets, for_spec) = self.mounts.open(runtime)?;
        spec.layers = self.layers;
        spec.volumes = for_spec.volumes;
        spec.mounts = for_spec.mounts;
        let ssh_agent = self.mounts.agents.first();
        spec.env.extend(ssh_agent.map(|ssh_agent| format!("SSH_AUTH_SOCK={}", ssh_agent.target)));
        let id = TaskId::generate(&mut OsRandom);
        let has_input = spec.open_stdin;
        let mut guard = ContainerGuard {
            id,
            container: None,
            networks: match step.network {
                Network::Default => programs.options.networks.clone(),
                Network::None | Network::Host => None,
            },
            mounts: Arc::new(self.mounts),
            background_tasks: programs.background_tasks.clone(),
        };
        // The sandbox has the container's interfaces on the default network, without ports.
        let mut sandbox = None;
        if let Some(networks) = &guard.networks {
            let names = vec![format!("build-{id}")];
            let definition = ContainerNetworks::new(names, &LocalSpec::default(), &[]);
            let scope = job.request.scope.as_ref();
            let blocked = scope.map_or_else(Blocked::default, |scope| scope.deployer.blocked());
            networks.set_container(id, definition.map_err(network_error)?.blocking(blocked));
            sandbox = networks.reserve_defined(id).await.map_err(network_error)?;
            spec.sysctls = network_services::default_sysctls();
            spec.dns = Some(dns_settings(blocked).await);
        }
        let host_gateway = sandbox.as_ref().and_then(Sandbox::node_address);
        spec.extra_hosts = spec::hosts(&step, host_gateway)?;
        // A separate task creates the container, so that a canceled build cannot interrupt that.
        // The task then drops `guard`, which removes the container.
        let runtime = runtime.clone();
        let creating = programs.background_tasks.spawn(async move {
            let created = runtime.create_with(id.as_str(), &spec, secrets).await;
            guard.container = created.as_ref().ok().cloned();
            (guard, created)
        });
        let stopping = || Error::Refused("the daemon is stopping".to_owned());
        let (guard, created) = background::joined(creating.await).ok_or_else(stopping)?;
        let container = created.map_err(|error| not_started(&step, &error))?;
        if let (Some(networks), Some(sandbox)) = (&guard.networks, &sandbox) {
            let dns = DnsConfig::default();
            networks.attach(sandbox, container.pid(), &dns).await.map_err(network_error)?;
        }
        let process = container.attach(has_input).await?;
        container.start().await.map_err(|error| not_started(&step, &error))?;
        Ok((guard, container, process))
    }
}

/// The content of `/etc/resolv.conf` for a step on the default network.
async fn dns_settings(blocked: Blocked) -> Dns {
    let read = if blocked.is_any() { forwarded_resolv_conf } else { reachable_resolv_conf };
    let resolver = blocking(read).await;
    Dns { nameservers: resolver.servers, search: resolver.search, options: resolver.options }
}

/// Sends the output of a program to the client until it has ended.
async fn forward_output(
    mut process: ExecProcess,
    mounts: &Mounts,
    client: &dyn Client,
    step: u32,
) -> Result<(), Error> {
    let mask = Mask::new(mounts.secrets.iter().map(|(_, value)| value.as_slice()));
    // Each stream has its own mask, which holds back bytes that may be the start of a secret.
    let mut stdout_mask = mask.clone();
    let mut stderr_mask = mask;
    loop {
        let failed = |error| Error::file("read the output of", "the program".as_ref(), error);
        let event = process.next().await.map_err(failed)?;
        let is_last = matches!(event, ExecEvent::Exited(_) | ExecEvent::Disconnected);
        let (stdout, stderr) = match event {
            ExecEvent::Output(bytes) => (stdout_mask.apply(bytes), Vec::new()),
            ExecEvent::Errors(bytes) => (Vec::new(), stderr_mask.apply(bytes)),
            ExecEvent::InputWritten => continue,
            ExecEvent::Exited(_) | ExecEvent::Disconnected => {
                (stdout_mask.finish(), stderr_mask.finish())
            }
        };
        for (is_error, bytes) in [(false, stdout), (true, stderr)] {
            if !bytes.is_empty() {
                client.report(Event::Output { step, is_error, bytes }).await;
            }
        }
        if is_last {
            return Ok(());
        }
    }
}

fn network_error(error: impl std::fmt::Display) -> Error {
    Error::Network(error.to_string())
}

fn not_started(step: &RunStep, error: &runtime::Error) -> Error {
    let mut reason = error.fault().map_or_else(|| failure::chain(error), ToString::to_string);
    if !Platform::current().can_run(&step.platform) {
        reason.push_str(&format!(
            "; this node needs an emulator for programs of {}: install the package qemu-user-static \
             (on Ubuntu 26.04, qemu-user-binfmt), or use FROM --platform=$BUILDPLATFORM and a cross compiler",
            step.platform
        ));
    }
    Error::Program { program: step.args.join(" "), reason: ProgramFailure::NotStarted(reason) }
}
