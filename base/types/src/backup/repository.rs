//! The place where restic stores backups, and all that it needs to reach it.

use super::Line;
use crate::SecretBytes;

/// restic's official image. `backup setup` stores the digest that this name has then.
pub const IMAGE_DEFAULT: &str = "restic/restic:0.18.1";

/// The name of the repository with the state of the swarm. Those of services are `services/NAME`.
pub const SWARM_REPOSITORY: &str = "swarm";

/// The limit for address, key, variables and files together. They are part of the cluster object.
const BYTES_MAX: usize = 32 << 10;

/// These would replace the address or the password, or make restic run a program for them.
const RESERVED_VARIABLES: [&str; 2] = ["RESTIC_REPOSITORY", "RESTIC_PASSWORD"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Repository {
    /// The common start of all repositories, in restic's notation.
    pub address: String,
    /// The repository below `address`. Empty in the settings of the swarm.
    pub name: String,
    pub image: String,
    /// The password of that repository. Without a name, the key from which all are derived.
    pub password: SecretBytes,
    /// The environment of restic, each as `NAME=value`.
    pub variables: Vec<SecretBytes>,
    /// The values of restic's `--option`, each as `KEY=VALUE`.
    pub options: Vec<String>,
    pub ssh_key: SecretBytes,
    pub known_hosts: String,
    /// The PEM certificates that restic trusts instead of those of its image.
    pub ca_certificates: String,
    /// The leader requests this URL while no backup is late. Empty if there is a name.
    pub ping_url: SecretBytes,
    /// The lines of snapshots from which the swarm descends, and at last its own. If they are unknown,
    /// as before `swarmctl restore`, all snapshots count as one line.
    pub lines: Vec<Line>,
    /// Whether nothing may be written, not even a lock.
    pub is_read_only: bool,
}

impl Repository {
    #[must_use]
    pub fn name_of_service(service: &str) -> String {
        format!("services/{service}")
    }

    /// Whether it is a directory that all nodes mount.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.address.starts_with('/')
    }

    /// The complete address for restic.
    #[must_use]
    pub fn location(&self) -> String {
        let start = self.address.trim_end_matches('/');
        if start.starts_with("rest:") {
            // restic's REST server only accepts two levels, and the first one can be a user.
            format!("{start}/{}/", self.name.replace('/', "-"))
        } else {
            format!("{start}/{}", self.name)
        }
    }

    /// The variables as pairs of name and value.
    pub fn variable_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let texts =
            self.variables.iter().filter_map(|variable| str::from_utf8(variable.bytes()).ok());
        texts.filter_map(|text| text.split_once('='))
    }

    /// Checks the settings of a user. No error contains a credential.
    pub fn check(&self) -> Result<(), String> {
        let secrets = self.variables.iter().chain([&self.password, &self.ssh_key, &self.ping_url]);
        let texts = [&self.address, &self.image, &self.known_hosts, &self.ca_certificates];
        let bytes = secrets
            .map(SecretBytes::len)
            .chain(texts.into_iter().chain(&self.options).map(String::len))
            .sum::<usize>();
        if bytes > BYTES_MAX {
            return Err(format!(
                "the key and the files have {bytes} bytes: at most {BYTES_MAX} are allowed"
            ));
        }
        let key = self.password.bytes();
        if key.is_empty() || !key.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ') {
            return Err("the key must be one line of ASCII text".to_owned());
        }
        let ping = self.ping_url.bytes();
        if !ping.is_empty() && !ping.starts_with(b"https://") && !ping.starts_with(b"http://") {
            return Err("--ping must be an http or https URL".to_owned());
        }
        let is_valid =
            |option: &&String| option.contains('=') && !option.contains(char::is_control);
        if let Some(option) = self.options.iter().find(|option| !is_valid(option)) {
            return Err(format!("invalid option {option:.70?} of restic: it must be KEY=VALUE"));
        }
        self.check_variables()?;
        self.check_address()
    }

    fn check_variables(&self) -> Result<(), String> {
        let has_nul = self.variables.iter().any(|variable| variable.bytes().contains(&0));
        if has_nul || self.variable_pairs().count() != self.variables.len() {
            return Err("each variable must be text of the form NAME=value".to_owned());
        }
        let is_reserved =
            |name: &str| RESERVED_VARIABLES.iter().any(|start| name.starts_with(start));
        match self.variable_pairs().find(|(name, _)| is_reserved(name)) {
            Some((name, _)) => {
                Err(format!("remove the variable {name}: the address and the key replace it"))
            }
            None => Ok(()),
        }
    }

    fn check_address(&self) -> Result<(), String> {
        let address = &self.address;
        let (scheme, rest) = address.split_once(':').unwrap_or_default();
        if matches!(scheme, "s3" | "rest") && rest.contains('@') {
            return Err(
                "the address must not contain a user or a password: put RESTIC_REST_USERNAME \
                        and RESTIC_REST_PASSWORD, or the keys for S3, into --env-file"
                    .to_owned(),
            );
        }
        let is_set = |wanted: &str| {
            self.variable_pairs().any(|(name, value)| name == wanted && !value.is_empty())
        };
        let after_protocol = rest.split_once("://").map_or(rest, |(_, after)| after);
        let problem = match scheme {
            _ if address.chars().any(char::is_control) => "it has a control character",
            _ if self.is_directory() => return Ok(()),
            "s3" if !after_protocol.trim_matches('/').contains('/') => "add the name of a bucket",
            // restic would otherwise ask the metadata service of the cloud.
            "s3" if !is_set("AWS_ACCESS_KEY_ID") || !is_set("AWS_SECRET_ACCESS_KEY") => {
                "S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in --env-file"
            }
            "sftp" if self.ssh_key.is_empty() || self.known_hosts.is_empty() => {
                "SFTP needs --ssh-key and --known-hosts"
            }
            "s3" | "rest" | "sftp" => return Ok(()),
            _ => "use s3:URL/BUCKET, rest:URL, sftp:USER@HOST:/PATH or an absolute path",
        };
        // Another kind of address could contain a password.
        let shown = address.rsplit('@').next().unwrap_or_default();
        Err(format!("cannot use the repository {shown:?}: {problem}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S3_KEYS: &str = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=hidden";

    fn repository(address: &str, variables: &str) -> Repository {
        let secret = |text: &str| SecretBytes::new(text.into());
        Repository {
            address: address.to_owned(),
            name: Repository::name_of_service("db"),
            password: secret("the key"),
            variables: variables.split_whitespace().map(secret).collect(),
            ..Repository::default()
        }
    }

    #[test]
    fn each_service_has_its_own_location() {
        for (address, expected) in [
            ("s3:https://host/bucket/", "s3:https://host/bucket/services/db"),
            ("rest:https://host/user", "rest:https://host/user/services-db/"),
            ("/mnt/backups", "/mnt/backups/services/db"),
        ] {
            let repository = repository(address, S3_KEYS);
            assert_eq!(repository.check(), Ok(()));
            assert_eq!(repository.location(), expected);
        }
    }

    #[test]
    fn errors_name_the_cause_and_no_credential() {
        for (address, variables, expected) in [
            ("s3:https://host/bucket", "", "needs AWS_ACCESS_KEY_ID"),
            ("s3:https://host/", S3_KEYS, "name of a bucket"),
            ("rest:https://user:hidden@host/", "", "must not contain"),
            ("https://user:hidden@host/", "", "use s3:"),
            ("sftp:user@host:/backups", "", "--known-hosts"),
            ("backups", "", "absolute path"),
            ("/backups", "RESTIC_PASSWORD_COMMAND=hidden", "remove the variable"),
            ("/backups", "hidden", "NAME=value"),
        ] {
            let error = repository(address, variables).check().unwrap_err();
            assert!(error.contains(expected) && !error.contains("hidden"), "{address}: {error}");
        }
    }
}
