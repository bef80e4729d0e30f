//! The container settings of a service in Docker's JSON, converted to and from the stored spec.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use types::container_spec::{
    AppArmorOptions, DnsConfig, Healthcheck, HostAlias, Privileges as StoredPrivileges,
    STOP_GRACE_DEFAULT, SeccompMode, SeccompOptions, SelinuxContext, Ulimit,
};
use types::secret::{ConfigReference, FileTarget, ReferenceTarget, SecretReference};
use types::{ContainerSpec as StoredSpec, Labels};

use crate::mount::Mount;
use crate::{Error, is_default, keep_if_unset, non_default, to_strings};

/// The version in a reference that selects the newest value of a secret or config.
const NEWEST_VERSION: u64 = 0;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ContainerSpec {
    image: String,
    #[serde(skip_serializing_if = "is_default")]
    labels: Labels,
    #[serde(skip_serializing_if = "is_default")]
    command: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    args: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    hostname: String,
    #[serde(skip_serializing_if = "is_default")]
    env: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    dir: String,
    #[serde(skip_serializing_if = "is_default")]
    user: String,
    #[serde(skip_serializing_if = "is_default")]
    groups: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    privileges: Option<Privileges>,
    #[serde(skip_serializing_if = "is_default")]
    init: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    stop_signal: String,
    #[serde(rename = "TTY", skip_serializing_if = "is_default")]
    tty: bool,
    #[serde(skip_serializing_if = "is_default")]
    open_stdin: bool,
    #[serde(skip_serializing_if = "is_default")]
    read_only: bool,
    /// In nanoseconds.
    #[serde(skip_serializing_if = "is_default")]
    stop_grace_period: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    mounts: Vec<Mount>,
    #[serde(skip_serializing_if = "is_default", serialize_with = "crate::omitted::compact")]
    healthcheck: Option<Healthcheck>,
    /// Lines of `/etc/hosts`: an address, followed by its names.
    #[serde(skip_serializing_if = "is_default")]
    hosts: Vec<String>,
    #[serde(
        rename = "DNSConfig",
        skip_serializing_if = "is_default",
        serialize_with = "crate::omitted::compact"
    )]
    dns_config: Option<DnsConfig>,
    #[serde(skip_serializing_if = "is_default")]
    secrets: Vec<Secret>,
    #[serde(skip_serializing_if = "is_default")]
    configs: Vec<Config>,
    isolation: String,
    #[serde(skip_serializing_if = "is_default")]
    sysctls: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    capability_add: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    capability_drop: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    ulimits: Vec<Ulimit>,
    #[serde(skip_serializing_if = "is_default")]
    oom_score_adj: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Privileges {
    /// Always `null`, because credential specs only exist on Windows.
    #[serde(skip_deserializing)]
    credential_spec: (),
    #[serde(rename = "SELinuxContext")]
    selinux: Option<SelinuxContext>,
    #[serde(skip_serializing_if = "is_default")]
    seccomp: Option<Seccomp>,
    #[serde(rename = "AppArmor", skip_serializing_if = "is_default")]
    apparmor: Option<AppArmorOptions>,
    no_new_privileges: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Seccomp {
    mode: SeccompMode,
    /// In base64.
    #[serde(skip_serializing_if = "is_default")]
    profile: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Secret {
    file: Option<FileTarget>,
    #[serde(rename = "SecretID")]
    secret_id: String,
    secret_name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    file: Option<FileTarget>,
    #[serde(rename = "ConfigID")]
    config_id: String,
    config_name: String,
}

impl ContainerSpec {
    /// Replaces the settings of `spec` that Docker has. After an error, `spec` can be empty.
    pub(crate) fn apply(self, spec: &mut StoredSpec) -> Result<(), Error> {
        if !matches!(self.isolation.as_str(), "" | "default") {
            let problem = format!("{:?} only exists on Windows", self.isolation);
            return Err(Error::field("ContainerSpec.Isolation", problem));
        }
        let previous = std::mem::take(spec);
        let secrets = self.secrets.into_iter().map(|secret| secret.into_stored(&previous.secrets));
        let configs = self.configs.into_iter().map(|config| config.into_stored(&previous.configs));
        let convert =
            |(index, mount): (usize, Mount)| mount.into_stored(&format!("Mounts[{index}]"));
        let mounts = self.mounts.into_iter().enumerate().map(convert);
        // Clients that read a service with the query `insertDefaults` send the default grace period
        // back in their update. Storing it would count as a change, and replace the tasks.
        let inserted = previous.stop_grace_period.is_none().then_some(STOP_GRACE_DEFAULT);
        let requested_grace = self.stop_grace_period.map(Duration::from_nanos);
        let stop_grace_period = requested_grace.filter(|grace| Some(*grace) != inserted);
        let mut privileges = self.privileges.unwrap_or_default().into_stored()?;
        // Docker's API lacks writable cgroups and named AppArmor profiles, so an update keeps them,
        // unless it disables AppArmor.
        privileges.writable_cgroups = previous.privileges.writable_cgroups;
        if privileges.apparmor == AppArmorOptions::default() {
            privileges.apparmor.profile = previous.privileges.apparmor.profile;
        }
        *spec = StoredSpec {
            image: self.image.into(),
            labels: self.labels,
            command: self.command,
            args: self.args,
            hostname: self.hostname,
            env: self.env,
            dir: self.dir.into(),
            user: self.user,
            groups: self.groups,
            stop_signal: self.stop_signal.into(),
            stop_grace_period,
            mounts: mounts.collect::<Result<_, _>>()?,
            read_only: self.read_only,
            capability_add: self.capability_add.into_iter().map(Into::into).collect(),
            capability_drop: self.capability_drop.into_iter().map(Into::into).collect(),
            privileges,
            ulimits: self.ulimits,
            healthcheck: self.healthcheck,
            secrets: secrets.collect::<Result<_, _>>()?,
            configs: configs.collect::<Result<_, _>>()?,
            dns: self.dns_config.unwrap_or_default(),
            hosts: parse_hosts(&self.hosts)?,
            init: self.init.unwrap_or_default(),
            tty: self.tty,
            open_stdin: self.open_stdin,
            sysctls: self.sysctls.into_iter().map(|(name, value)| (name.into(), value)).collect(),
            oom_score_adj: self.oom_score_adj,
            // Docker's services lack the remaining fields, so an update keeps them.
            stop_delay: previous.stop_delay,
            shm_size_bytes: previous.shm_size_bytes,
            devices: previous.devices,
            device_cgroup_rules: previous.device_cgroup_rules,
        };
        // Docker's mounts lack the option to relabel for SELinux, so an update keeps it too.
        for mount in &mut spec.mounts {
            if let Some(old) = previous.mounts.iter().find(|old| old.target == mount.target) {
                keep_if_unset(&mut mount.bind.relabel, old.bind.relabel);
            }
        }
        Ok(())
    }
}

/// Parses lines of `/etc/hosts` into one entry for each name. A line without names adds none.
fn parse_hosts(lines: &[String]) -> Result<Vec<HostAlias>, Error> {
    let mut aliases = vec![];
    for line in lines {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        for name in words {
            let alias = HostAlias::try_from(format!("{address} {name}"));
            aliases.push(alias.map_err(|problem| Error::field("ContainerSpec.Hosts", problem))?);
        }
    }
    Ok(aliases)
}

impl Privileges {
    fn into_stored(self) -> Result<StoredPrivileges, Error> {
        let seccomp = self.seccomp.unwrap_or_default();
        let invalid = |problem| Error::field("ContainerSpec.Privileges.Seccomp.Profile", problem);
        let bytes = STANDARD.decode(seccomp.profile).map_err(|error| invalid(error.to_string()))?;
        let profile = String::from_utf8(bytes).map_err(|error| invalid(error.to_string()))?;
        Ok(StoredPrivileges {
            no_new_privileges: self.no_new_privileges,
            seccomp: SeccompOptions { mode: seccomp.mode, profile },
            apparmor: self.apparmor.unwrap_or_default(),
            selinux: self.selinux.unwrap_or_default(),
            // The caller sets this field, which Docker lacks.
            writable_cgroups: false,
        })
    }
}

impl From<&StoredPrivileges> for Privileges {
    fn from(privileges: &StoredPrivileges) -> Self {
        Self {
            credential_spec: (),
            selinux: non_default(privileges.selinux.clone()),
            seccomp: non_default(Seccomp {
                mode: privileges.seccomp.mode,
                profile: STANDARD.encode(&privileges.seccomp.profile),
            }),
            apparmor: non_default(privileges.apparmor.clone()),
            no_new_privileges: privileges.no_new_privileges,
        }
    }
}

/// The target of a secret or config. Docker's API cannot express an environment variable as a
/// target, so a reference without a file takes the variable from the `stored` references.
fn reference_target<'a>(
    file: Option<FileTarget>,
    mut stored: impl Iterator<Item = &'a ReferenceTarget>,
) -> Result<ReferenceTarget, Error> {
    if let Some(file) = file {
        return Ok(ReferenceTarget::File(file));
    }
    // This is Docker's text, which also serves for configs here.
    let missing = "rpc error: code = InvalidArgument desc = malformed secret reference, no target \
                   provided";
    let variable = stored.find(|target| matches!(target, ReferenceTarget::Env(_)));
    variable.cloned().ok_or_else(|| Error::invalid(missing))
}

fn file_target(target: &ReferenceTarget) -> Option<FileTarget> {
    match target {
        ReferenceTarget::File(file) => Some(file.clone()),
        ReferenceTarget::Env(_) => None,
    }
}

impl Secret {
    /// Converts the reference. A secret in `stored` keeps its version; others get the newest.
    fn into_stored(self, stored: &[SecretReference]) -> Result<SecretReference, Error> {
        let not_found = || Error::NotFound(format!("secret not found: {}", self.secret_name));
        let id = self.secret_id.parse().map_err(|_| not_found())?;
        let existing: Vec<_> = stored.iter().filter(|old| old.secret_id == id).collect();
        Ok(SecretReference {
            secret_id: id,
            secret_name: self.secret_name,
            version: existing.first().map_or(NEWEST_VERSION, |old| old.version),
            target: reference_target(self.file, existing.iter().map(|old| &old.target))?,
        })
    }
}

impl Config {
    /// Like [`Secret::into_stored`].
    fn into_stored(self, stored: &[ConfigReference]) -> Result<ConfigReference, Error> {
        let not_found = || Error::NotFound(format!("config not found: {}", self.config_name));
        let id = self.config_id.parse().map_err(|_| not_found())?;
        let existing: Vec<_> = stored.iter().filter(|old| old.config_id == id).collect();
        Ok(ConfigReference {
            config_id: id,
            config_name: self.config_name,
            version: existing.first().map_or(NEWEST_VERSION, |old| old.version),
            target: reference_target(self.file, existing.iter().map(|old| &old.target))?,
        })
    }
}

impl From<&SecretReference> for Secret {
    fn from(secret: &SecretReference) -> Self {
        Self {
            file: file_target(&secret.target),
            secret_id: secret.secret_id.to_string(),
            secret_name: secret.secret_name.clone(),
        }
    }
}

impl From<&ConfigReference> for Config {
    fn from(config: &ConfigReference) -> Self {
        Self {
            file: file_target(&config.target),
            config_id: config.config_id.to_string(),
            config_name: config.config_name.clone(),
        }
    }
}

impl From<&StoredSpec> for ContainerSpec {
    fn from(spec: &StoredSpec) -> Self {
        let StoredSpec {
            image,
            labels,
            command,
            args,
            hostname,
            env,
            dir,
            user,
            groups,
            privileges,
            init,
            stop_signal,
            tty,
            open_stdin,
            read_only,
            stop_grace_period,
            mounts,
            healthcheck,
            hosts,
            dns,
            secrets,
            configs,
            sysctls,
            capability_add,
            capability_drop,
            ulimits,
            oom_score_adj,
            // Docker's services lack these.
            stop_delay: _,
            shm_size_bytes: _,
            devices: _,
            device_cgroup_rules: _,
        } = spec.clone();
        let nanos = |period: Duration| u64::try_from(period.as_nanos()).unwrap_or(u64::MAX);
        let sysctls = sysctls.into_iter().map(|(name, value)| (name.to_string(), value));
        Self {
            image: image.to_string(),
            labels,
            command,
            args,
            hostname,
            env,
            dir: dir.to_string(),
            user,
            groups,
            privileges: non_default(Privileges::from(&privileges)),
            init: init.then_some(true),
            stop_signal: stop_signal.to_string(),
            tty,
            open_stdin,
            read_only,
            stop_grace_period: stop_grace_period.map(nanos),
            mounts: mounts.iter().map(Into::into).collect(),
            healthcheck,
            hosts: to_strings(hosts),
            dns_config: non_default(dns),
            secrets: secrets.iter().map(Into::into).collect(),
            configs: configs.iter().map(Into::into).collect(),
            isolation: "default".to_owned(),
            sysctls: sysctls.collect(),
            capability_add: to_strings(capability_add),
            capability_drop: to_strings(capability_drop),
            ulimits,
            oom_score_adj,
        }
    }
}
