//! The swarm: its settings, its certificates and its join tokens.

use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use types::cluster::{ClusterNetworkSpec, ExternalCa, SubnetPool};
use types::{ClusterId, ClusterSpec, Labels, Meta};

use crate::{Error, is_default, non_default};

/// The only name of a swarm.
const NAME: &str = "default";
/// Docker's default heartbeat period in nanoseconds. Its clients always send it, so it counts as
/// unset and selects this daemon's default.
const DOCKER_HEARTBEAT_NANOS: u64 = 5_000_000_000;
// Docker's defaults of the Raft settings that cannot be changed here.
const FOLLOWER_ENTRIES: u64 = 500;
const ELECTION_TICK: u64 = 10;
const HEARTBEAT_TICK: u64 = 1;
/// Prefix length of the subnets in a pool, if the request does not set one.
pub const SUBNET_SIZE_DEFAULT: u8 = 24;
/// With the value `false`, this label of a new swarm declines the encryption of all its networks.
const ENCRYPT_ALL_LABEL: &str = "swarm.encrypt-all";
/// The same for `docker swarm init`, which sends no labels, but the headers in `DOCKER_CUSTOM_HEADERS`.
pub const ENCRYPT_ALL_HEADER: &str = "Swarm-Encrypt-All";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SwarmSpec {
    name: String,
    labels: Labels,
    orchestration: Orchestration,
    raft: Raft,
    dispatcher: Dispatcher,
    #[serde(rename = "CAConfig")]
    pub ca: CaConfig,
    task_defaults: TaskDefaults,
    encryption_config: Encryption,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Orchestration {
    task_history_retention_limit: Option<i64>,
}

/// Only `snapshot_interval` can be changed. The other fields only accept the defaults of Docker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Raft {
    snapshot_interval: u64,
    keep_old_snapshots: Option<u64>,
    log_entries_for_slow_followers: u64,
    election_tick: u64,
    heartbeat_tick: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Dispatcher {
    /// In nanoseconds.
    heartbeat_period: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaConfig {
    /// In nanoseconds.
    #[serde(skip_serializing_if = "is_default")]
    node_cert_expiry: u64,
    #[serde(rename = "ExternalCAs", skip_serializing_if = "is_default")]
    pub external_cas: Vec<ExternalCa>,
    /// A change of this counter starts a rotation of the root CA.
    #[serde(skip_serializing_if = "is_default")]
    pub force_rotate: u64,
    /// The certificate of a new root CA, if it is not empty. Answers omit it.
    #[serde(rename = "SigningCACert", skip_serializing)]
    pub signing_ca_cert: String,
    /// The key of that certificate.
    #[serde(rename = "SigningCAKey", skip_serializing)]
    pub signing_ca_key: String,
}

/// Docker has a default log driver here, which is not supported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct TaskDefaults {}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Encryption {
    auto_lock_managers: bool,
}

impl SwarmSpec {
    /// Replaces the settings in `spec` that Docker's API has. A duration or interval of zero
    /// selects the default. The caller handles `force_rotate` and the new root CA.
    pub fn apply(self, spec: &mut ClusterSpec) -> Result<(), Error> {
        let default = ClusterSpec::default();
        if !matches!(self.name.as_str(), "" | NAME) {
            return Err(Error::invalid("swarm spec must be named \"default\""));
        }
        let raft = self.raft;
        for (field, value, supported) in [
            ("KeepOldSnapshots", raft.keep_old_snapshots.unwrap_or(0), 0),
            ("LogEntriesForSlowFollowers", raft.log_entries_for_slow_followers, FOLLOWER_ENTRIES),
            ("ElectionTick", raft.election_tick, ELECTION_TICK),
            ("HeartbeatTick", raft.heartbeat_tick, HEARTBEAT_TICK),
        ] {
            if value != 0 && value != supported {
                let problem = format!("{value} is not supported: the only value is {supported}");
                return Err(Error::field(&format!("Raft.{field}"), problem));
            }
        }
        let duration = |nanos: u64| non_default(nanos).map(Duration::from_nanos);
        spec.labels = self.labels;
        let history = self.orchestration.task_history_retention_limit;
        spec.task_history_limit = history.unwrap_or(default.task_history_limit);
        spec.heartbeat_period = match self.dispatcher.heartbeat_period {
            0 | DOCKER_HEARTBEAT_NANOS => default.heartbeat_period,
            nanos => Duration::from_nanos(nanos),
        };
        spec.snapshot_interval =
            non_default(raft.snapshot_interval).unwrap_or(default.snapshot_interval);
        spec.node_cert_expiry =
            duration(self.ca.node_cert_expiry).unwrap_or(default.node_cert_expiry);
        spec.external_cas = self.ca.external_cas;
        spec.autolock_managers = self.encryption_config.auto_lock_managers;
        Ok(())
    }
}

impl From<&ClusterSpec> for SwarmSpec {
    fn from(spec: &ClusterSpec) -> Self {
        let nanos = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self {
            name: NAME.to_owned(),
            labels: spec.labels.clone(),
            orchestration: Orchestration {
                task_history_retention_limit: Some(spec.task_history_limit),
            },
            raft: Raft {
                snapshot_interval: spec.snapshot_interval,
                keep_old_snapshots: Some(0),
                log_entries_for_slow_followers: FOLLOWER_ENTRIES,
                election_tick: ELECTION_TICK,
                heartbeat_tick: HEARTBEAT_TICK,
            },
            dispatcher: Dispatcher { heartbeat_period: nanos(spec.heartbeat_period) },
            ca: CaConfig {
                node_cert_expiry: nanos(spec.node_cert_expiry),
                external_cas: spec.external_cas.clone(),
                ..CaConfig::default()
            },
            task_defaults: TaskDefaults {},
            encryption_config: Encryption { auto_lock_managers: spec.autolock_managers },
        }
    }
}

/// The trusted root CA and the issuer of certificates. A node whose values equal those of the swarm
/// has completed the rotation of the root CA.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TlsInfo {
    #[serde(skip_serializing_if = "is_default")]
    pub trust_root: String,
    #[serde(skip_serializing_if = "is_default")]
    pub cert_issuer_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub cert_issuer_public_key: String,
}

impl TlsInfo {
    /// The TLS information of a node. A node only reports the digest of its root CA, so `roots`
    /// has pairs of digest and PEM certificate. For an unknown digest, `trust_root` is empty.
    pub fn of_node<'a>(
        node: &types::Node,
        roots: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Self {
        let description = node.description.as_ref();
        let Some(tls) = description.and_then(|description| description.tls.as_ref()) else {
            return Self::default();
        };
        let root = roots.into_iter().find(|(digest, _)| **digest == tls.trust_root_digest);
        Self {
            trust_root: root.map_or_else(String::new, |(_, pem)| pem.clone()),
            cert_issuer_subject: tls.cert_issuer_subject.clone(),
            cert_issuer_public_key: tls.cert_issuer_public_key.clone(),
        }
    }
}

/// The answer of `GET /swarm`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Swarm {
    #[serde(rename = "ID")]
    pub id: ClusterId,
    #[serde(flatten)]
    pub meta: Meta,
    pub spec: SwarmSpec,
    #[serde(rename = "TLSInfo")]
    pub tls: TlsInfo,
    pub root_rotation_in_progress: bool,
    pub default_addr_pool: Vec<IpNet>,
    pub subnet_size: u8,
    pub data_path_port: u16,
    /// Not part of `GET /info`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_tokens: Option<JoinTokens>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct JoinTokens {
    pub worker: String,
    pub manager: String,
}

/// The body of `POST /swarm/init`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Init {
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    data_path_port: u16,
    spec: SwarmSpec,
    auto_lock_managers: bool,
    pub availability: String,
    default_addr_pool: Vec<String>,
    subnet_size: u8,
}

impl Init {
    /// The settings of the new swarm. `encrypt_all` is the value of [`ENCRYPT_ALL_HEADER`].
    pub fn spec(&self, encrypt_all: Option<&str>) -> Result<ClusterSpec, Error> {
        let mut spec = ClusterSpec::of_new_swarm();
        self.spec.clone().apply(&mut spec)?;
        // Docker's API has this flag both in the request and in its spec.
        spec.autolock_managers |= self.auto_lock_managers;
        let prefix_length = non_default(self.subnet_size).unwrap_or(SUBNET_SIZE_DEFAULT);
        let pools = self.default_addr_pool.iter().map(|text| match text.parse() {
            Ok(base) => Ok(SubnetPool { base, size: prefix_length }),
            Err(_) => {
                let problem = format!("invalid subnet {text}: invalid CIDR block notation");
                Err(Error::field("DefaultAddrPool", problem))
            }
        });
        let defaults = spec.network;
        let label =
            spec.labels.get(ENCRYPT_ALL_LABEL).map(|value| (ENCRYPT_ALL_LABEL, value.as_str()));
        let encrypt_all = match label.or(encrypt_all.map(|value| (ENCRYPT_ALL_HEADER, value))) {
            Some((field, value)) => value.parse().map_err(|_| {
                Error::field(field, format!("{value:?} is not valid: use true or false"))
            })?,
            None => defaults.encrypt_all,
        };
        spec.network = ClusterNetworkSpec {
            pools: pools.collect::<Result<_, _>>()?,
            data_path_port: non_default(self.data_path_port).unwrap_or(defaults.data_path_port),
            encrypt_all,
            ..defaults
        };
        Ok(spec)
    }
}

/// The body of `POST /swarm/join`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Join {
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    pub remote_addrs: Vec<String>,
    pub join_token: String,
    pub availability: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_swarm_encrypts_unless_a_label_or_a_header_declines() {
        for (label, header, expected) in [
            (None, None, Some(true)),
            (Some("false"), None, Some(false)),
            (None, Some("false"), Some(false)),
            (Some("true"), Some("false"), Some(true)),
            (Some("no"), None, None),
            (None, Some(""), None),
        ] {
            let mut init = Init::default();
            init.spec
                .labels
                .extend(label.map(|value| (ENCRYPT_ALL_LABEL.to_owned(), value.to_owned())));
            let encrypts = init.spec(header).ok().map(|spec| spec.network.encrypt_all);
            assert_eq!(encrypts, expected, "{label:?} {header:?}");
        }
    }
}
