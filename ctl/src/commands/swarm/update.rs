//! `swarmctl swarm update`

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::{Error, retry_if_stale};
use ctl_client::flags::edit::set;
use ctl_client::flags::signing_keys;
use ctl_client::output;
use ctl_client::output::human::go_duration;
use proto::control::{GetClusterRequest, GetUnlockKeyRequest, UpdateClusterRequest};
use types::ClusterSpec;
use types::cluster::{ExternalCa, NAME_LABEL};
use types::duration;
use types::logs::RETENTION_MAX;

use super::routes::RouteFlags;
use super::trusted_keys::TrustedKeyFlags;
use super::unlock_instructions;
use crate::commands::route;

const NAME_LETTERS_MAX: usize = 64;

/// Change the settings of the swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl update --cert-expiry 720h         Applies at the next renewal
  swarmctl update --acme letsencrypt         Get certificates for routes
  swarmctl update --acme-dns cloudflare --acme-dns-secret dns --acme-dns-domain example.com
  swarmctl update --autolock=true            Print the new unlock key
  swarmctl update --encrypt-all              Encrypt all traffic between nodes
  swarmctl update --log-retention 30d        Keep the logs of removed tasks
  swarmctl update --rotate-data-keys         Re-encrypt the Raft logs
  swarmctl update --trusted-key cosign.pub   Run only signed images
  swarmctl update --trusted-key registry.example.com/team=team.pub
  swarmctl update --task-history-limit 2")]
pub(crate) struct Update {
    #[command(flatten)]
    routes: RouteFlags,
    /// Secret with the URL of a webhook that receives problems and releases, or "" for none
    #[arg(long, value_name = "SECRET")]
    #[arg(help_heading = "Notifications")]
    notify_secret: Option<String>,
    /// Secret with a URL that the leader requests each minute while it can notify, or "" for none
    #[arg(long, value_name = "SECRET")]
    #[arg(help_heading = "Notifications")]
    heartbeat_secret: Option<String>,
    /// Name of the swarm in notifications, or "" for none
    #[arg(long, value_parser = parse_name)]
    #[arg(help_heading = "Notifications")]
    name: Option<String>,
    #[command(flatten)]
    trusted_keys: TrustedKeyFlags,
    /// Apply the trusted keys also to containers without a service, and to the images of builds
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = "Signed images")]
    verify_local_images: Option<bool>,
    /// Encrypt traffic between nodes on all overlay networks, including the existing ones
    #[arg(long)]
    #[arg(help_heading = "Traffic between nodes")]
    encrypt_all: bool,
    /// Move encrypted networks and the mesh to this UDP port, on all nodes
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(help_heading = "Traffic between nodes")]
    wireguard_port: Option<u16>,
    /// Dispatcher heartbeat period
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[arg(help_heading = "Lost nodes")]
    dispatcher_heartbeat: Option<Duration>,
    /// Time before replacements start for the tasks of an unreachable node, at most --disconnect-grace.
    /// Jobs, global services and tasks with lasting data or a fixed node wait for the grace
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[arg(help_heading = "Lost nodes")]
    replace_after: Option<Duration>,
    /// Time before an unreachable node is down and loses its tasks
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[arg(help_heading = "Lost nodes")]
    disconnect_grace: Option<Duration>,
    /// Time for which nodes keep the logs of removed tasks, from 0 to 365d. It is 7d in a new swarm
    #[arg(long, value_name = "DURATION", value_parser = parse_log_retention)]
    #[arg(help_heading = "History")]
    log_retention: Option<Duration>,
    /// Task history limit per slot, including the running task; negative keeps all
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    #[arg(help_heading = "History")]
    task_history_limit: Option<i64>,
    /// Number of log entries between Raft snapshots
    #[arg(long, value_name = "NUMBER")]
    #[arg(help_heading = "History")]
    snapshot_interval: Option<u64>,
    /// Validity period for node certificates
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[arg(help_heading = "Certificates and keys")]
    cert_expiry: Option<Duration>,
    /// Replace the external CAs, as protocol=cfssl,url=https://...[,cacert=FILE][,profile=NAME]
    #[arg(long, value_name = "SPEC", value_parser = super::ca::parse_external_ca)]
    #[arg(help_heading = "Certificates and keys")]
    external_ca: Vec<ExternalCa>,
    /// Change the manager autolocking setting
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = "Certificates and keys")]
    autolock: Option<bool>,
    /// Rotate the keys that encrypt Raft logs and snapshots
    #[arg(long)]
    #[arg(help_heading = "Certificates and keys")]
    rotate_data_keys: bool,
}

impl Update {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        if self.routes.sets_up_dns() {
            output::note("ordering a test certificate through DNS, which can take minutes");
        }
        // The cluster object can change between the read and the write, because the leader also
        // writes it.
        retry_if_stale(async || self.update(&connection).await).await
    }

    async fn update(&self, connection: &Connection) -> Result<(), Error> {
        let control = connection.control();
        let response = control.get_cluster(GetClusterRequest {}).await?;
        let cluster = response.cluster.unwrap_or_default();
        let stored = ClusterSpec::try_from(cluster.spec.unwrap_or_default())
            .map_err(|error| Error::Failed(format!("invalid swarm settings: {error}")))?;
        let mut spec = self.applied_to(stored.clone());
        if !self.external_ca.is_empty() {
            spec.external_cas = with_root(self.external_ca.clone(), &cluster.root_cert_pem);
        }
        self.trusted_keys.apply(&mut spec.trusted_keys)?;
        // An interrupted request may have stored `encrypt_all` without changing all networks.
        if spec == stored && !self.rotate_data_keys && !self.encrypt_all {
            ctl_client::connection::stale::check_confirmed()?;
        } else {
            let request = UpdateClusterRequest {
                version: cluster.meta.unwrap_or_default().version,
                spec: Some((&spec).into()),
                rotate_data_keys: self.rotate_data_keys,
                ..UpdateClusterRequest::default()
            };
            let updated = control.update_cluster(request).await?.cluster;
            if let Some(routes) = updated.and_then(|view| view.spec?.routes) {
                super::routes::print_terms(stored.routes.as_ref(), &routes)?;
                if let Some(dns) = routes.acme_dns.as_ref().filter(|_| self.routes.sets_up_dns()) {
                    super::routes::print_test_order(dns)?;
                }
            }
        }
        if (self.replace_after.is_some() || self.disconnect_grace.is_some())
            && let Some(warning) = replace_after_warning(&spec)
        {
            output::note(warning);
        }
        if spec.verifies_local_images() && spec.trusted_keys.is_empty() {
            output::note("warning: --verify-local-images has no effect without a --trusted-key");
        }
        output::line("Swarm updated.")?;
        if spec.routes != stored.routes
            && let Ok(list) = route::list(connection).await
        {
            route::warn_of_proxies(&list);
        }
        if self.trusted_keys.is_given() {
            for key in &spec.trusted_keys {
                output::line(format!("Trusted key {}", signing_keys::describe(key)))?;
            }
        }
        if spec.autolock_managers && !stored.autolock_managers {
            let key = control.get_unlock_key(GetUnlockKeyRequest {}).await?;
            output::text(unlock_instructions(&key.unlock_key))?;
        }
        Ok(())
    }

    fn applied_to(&self, mut spec: ClusterSpec) -> ClusterSpec {
        set(&mut spec.node_cert_expiry, self.cert_expiry);
        set(&mut spec.heartbeat_period, self.dispatcher_heartbeat);
        set(&mut spec.disconnect_grace, self.disconnect_grace);
        spec.replace_after = self.replace_after.or(spec.replace_after);
        set(&mut spec.snapshot_interval, self.snapshot_interval);
        set(&mut spec.task_history_limit, self.task_history_limit);
        spec.log_retention = self.log_retention.or(spec.log_retention);
        spec.network.encrypt_all |= self.encrypt_all;
        spec.network.wireguard_port = self.wireguard_port.or(spec.network.wireguard_port);
        self.routes.apply(&mut spec.routes);
        spec.verify_local_images = self.verify_local_images.or(spec.verify_local_images);
        spec.notify_secret = self.notify_secret.clone().or(spec.notify_secret);
        spec.heartbeat_secret = self.heartbeat_secret.clone().or(spec.heartbeat_secret);
        match self.name.as_deref() {
            Some("") => drop(spec.labels.remove(NAME_LABEL)),
            Some(name) => drop(spec.labels.insert(NAME_LABEL.to_owned(), name.to_owned())),
            None => {}
        }
        set(&mut spec.autolock_managers, self.autolock);
        spec
    }
}

fn parse_log_retention(text: &str) -> Result<Duration, String> {
    let retention = duration::parse_with_days(text).ok().filter(|time| *time <= RETENTION_MAX);
    retention.ok_or_else(|| "it must be a duration from 0 to 365d, such as 12h or 7d".to_owned())
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |letter: char| letter.is_alphanumeric() || " ._-".contains(letter);
    if text.chars().count() > NAME_LETTERS_MAX || !text.chars().all(is_allowed) {
        return Err(format!(
            "a name has at most {NAME_LETTERS_MAX} letters, digits, spaces, dots, hyphens and underscores"
        ));
    }
    Ok(text.trim().to_owned())
}

/// Binds the external CAs that have no root certificate to the current root CA. Otherwise they
/// would also be expected to sign for the root of a later rotation.
fn with_root(mut external_cas: Vec<ExternalCa>, root_pem: &str) -> Vec<ExternalCa> {
    for external in &mut external_cas {
        if external.ca_cert_pem.trim().is_empty() {
            root_pem.clone_into(&mut external.ca_cert_pem);
        }
    }
    external_cas
}

/// A warning if `--replace-after` exceeds `--disconnect-grace`, and therefore has no effect.
pub(super) fn replace_after_warning(spec: &ClusterSpec) -> Option<String> {
    let time = go_duration(spec.replace_after.filter(|time| *time > spec.disconnect_grace)?);
    let grace = go_duration(spec.disconnect_grace);
    Some(format!(
        "warning: --replace-after {time} is longer than --disconnect-grace {grace}, so \
         replacements start after {grace}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_cas_sign_for_the_current_root_by_default() {
        let external =
            |pem: &str| ExternalCa { ca_cert_pem: pem.to_owned(), ..ExternalCa::default() };
        assert_eq!(
            with_root(vec![external(""), external("next")], "current"),
            [external("current"), external("next")]
        );
    }

    #[test]
    fn log_retention_has_days_and_a_limit() {
        for (text, hours) in [("0", 0), ("12h", 12), ("7d", 168), ("365d", 8760)] {
            assert_eq!(parse_log_retention(text), Ok(Duration::from_hours(hours)), "{text}");
        }
        for text in ["", "7", "-1d", "1.5d", "366d"] {
            assert!(parse_log_retention(text).unwrap_err().contains("0 to 365d"), "{text}");
        }
    }

    #[test]
    fn name_is_one_short_line_without_markup() {
        for (name, is_valid) in
            [("Büro 2.prod", true), ("", true), ("a\nb", false), ("@all", false)]
        {
            assert_eq!(parse_name(name).is_ok(), is_valid, "{name}");
        }
        assert!(parse_name(&"a".repeat(65)).unwrap_err().contains("at most 64"));
    }

    #[test]
    fn replace_after_above_the_grace_is_reported() {
        let warning = |seconds| {
            replace_after_warning(&ClusterSpec {
                replace_after: Some(Duration::from_secs(seconds)),
                disconnect_grace: Duration::from_secs(10),
                ..ClusterSpec::default()
            })
        };
        assert_eq!(warning(10), None);
        assert!(warning(30).unwrap().ends_with("replacements start after 10s"));
    }
}
