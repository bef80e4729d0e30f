//! Specifies the container of a `RUN` step. No I/O.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use dockerfile::Network;
use runtime::RuntimeSpec;
use runtime::spec::{
    DeviceKind, DeviceRule, HostEntry, LogOptions, Namespace, Rlimit, SHM_SIZE_BYTES, Seccomp,
};
use types::container_spec::{HostAddress, HostAlias, Ulimit};

use crate::error::Error;
use crate::request::BuildRequest;
use crate::step::RunStep;

/// Default host name of the containers, as in BuildKit.
const HOSTNAME: &str = "buildkitsandbox";
/// If the node has no memory left, the kernel kills a build before a service.
const OOM_SCORE_ADJ: i32 = 800;

/// Specifies a container whose changes become a layer. The caller adds layers, mounts and hosts.
pub(super) fn spec(step: &RunStep, request: &BuildRequest) -> Result<RuntimeSpec, Error> {
    let hostname = request.args.get("BUILDKIT_SANDBOX_HOSTNAME");
    let mut spec = RuntimeSpec {
        args: step.args.clone(),
        env: step.env.iter().chain(&step.proxies).cloned().collect(),
        cwd: step.cwd.clone(),
        user: step.user.clone(),
        hostname: hostname.map_or(HOSTNAME, String::as_str).to_owned(),
        makes_layer: true,
        network: match step.network {
            Network::Host => Namespace::Host,
            Network::Default | Network::None => Namespace::Own,
        },
        shm_size_bytes: request.shm_bytes.unwrap_or(SHM_SIZE_BYTES),
        rlimits: request.ulimits.iter().map(rlimit).collect::<Result<_, _>>()?,
        resources: request.resources.clone(),
        oom_score_adj: OOM_SCORE_ADJ,
        // No log files are kept, because the client receives the output.
        log: LogOptions { files_max: 0, ..LogOptions::default() },
        ..RuntimeSpec::default()
    };
    if step.is_insecure {
        remove_protection(&mut spec);
    }
    Ok(spec)
}

/// The `--add-host` entries. `gateway` is the node's address on the container's own network. In the
/// network of the host, the node is the loopback address.
pub(super) fn hosts(step: &RunStep, gateway: Option<IpAddr>) -> Result<Vec<HostEntry>, Error> {
    let loopback = (step.network == Network::Host).then_some(Ipv4Addr::LOCALHOST.into());
    let mut entries = vec![];
    for text in &step.hosts {
        let alias = parse_host(text)?;
        let address = match alias.address {
            HostAddress::Ip(address) => Some(address),
            // If the container has no route to the node, `host-gateway` adds no entry.
            HostAddress::HostGateway => gateway.or(loopback),
        };
        let names = vec![alias.name];
        entries.extend(address.map(|address| HostEntry { address, names }));
    }
    Ok(entries)
}

/// Rejects invalid settings before the first step runs.
pub(crate) fn check_hosts_and_ulimits(request: &BuildRequest) -> Result<(), Error> {
    request.hosts.iter().try_for_each(|text| parse_host(text).map(drop))?;
    request.ulimits.iter().try_for_each(|limit| rlimit(limit).map(drop))
}

/// Grants everything that `RUN --security=insecure` permits.
fn remove_protection(spec: &mut RuntimeSpec) {
    spec.capabilities.add = vec!["ALL".to_owned()];
    spec.seccomp = Seccomp::Unconfined;
    spec.without_apparmor = true;
    spec.selinux.disable = true;
    spec.writable_sys = true;
    spec.masked_paths.clear();
    spec.readonly_paths.clear();
    let any = |kind| DeviceRule { kind, major: None, minor: None, access: Cow::Borrowed("rwm") };
    spec.resources.devices = [DeviceKind::Character, DeviceKind::Block].map(any).to_vec();
}

fn parse_host(text: &str) -> Result<HostAlias, Error> {
    let alias = text.split_once([':', '=']).and_then(|(name, address)| {
        let address: HostAddress = address.trim_matches(['[', ']']).parse().ok()?;
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
        is_name.then(|| HostAlias { address, name: name.to_owned() })
    });
    alias.ok_or_else(|| {
        Error::Refused(format!("invalid host {text:?}: use NAME:IP or NAME:host-gateway"))
    })
}

/// Converts a limit. Rejects unknown names and invalid values.
fn rlimit(limit: &Ulimit) -> Result<Rlimit, Error> {
    let name = limit.name.to_string();
    let invalid = |problem: String| Error::Refused(format!("invalid ulimit {name:?}: {problem}"));
    limit.name.value().map_err(|error| invalid(error.to_string()))?;
    let (soft, hard) = limit.limits().map_err(|error| invalid(error.to_string()))?;
    Ok(Rlimit { name, soft, hard })
}
