//! `--secret` and `--config` of a service: short and long syntax as in Docker, and name lookup.

use std::sync::Arc;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::parse::csv;
use types::secret::{ConfigReference, FileTarget, ReferenceTarget, SecretReference};
use types::{ConfigId, SecretId, ServiceSpec};

use super::commands::ContentKind as _;

const MODE_DEFAULT: u32 = 0o444;
/// As the version in a reference, this selects the newest data.
const NEWEST_VERSION: u64 = 0;

/// A value of `--secret` or `--config`: the object's name, and where the container receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    source: String,
    target: ReferenceTarget,
}

/// Parses `NAME`, `source=NAME,target=FILE,uid=N,gid=N,mode=0400` or `source=NAME,env=VARIABLE`.
pub(crate) fn reference(text: &str) -> Result<Reference, String> {
    let fields = csv::fields(text)?;
    if let [name] = &fields[..]
        && !name.contains('=')
    {
        let target = ReferenceTarget::File(default_file_target(name.clone()));
        return Ok(Reference { source: name.clone(), target });
    }
    let mut source = None;
    let mut file_target = default_file_target(String::new());
    let mut env = None;
    // The last key that is only valid for a file, and so conflicts with `env`.
    let mut file_only_key = None;
    for field in &fields {
        let (key, value) = field
            .split_once('=')
            .ok_or_else(|| format!("invalid field {field:?}: it must be a key=value pair"))?;
        let key = key.trim().to_ascii_lowercase();
        match key.as_str() {
            "source" | "src" => source = Some(value.to_owned()),
            "target" => value.clone_into(&mut file_target.name),
            "uid" => value.clone_into(&mut file_target.uid),
            "gid" => value.clone_into(&mut file_target.gid),
            "mode" => {
                file_target.mode = u32::from_str_radix(value, 8)
                    .map_err(|_| format!("mode {value:?} is not an octal file mode"))?;
            }
            "env" => env = Some(value.to_owned()),
            _ => {
                return Err(format!(
                    "unexpected key {key:?}: valid keys are source, target, uid, gid, mode and env"
                ));
            }
        }
        if matches!(key.as_str(), "target" | "uid" | "gid" | "mode") {
            file_only_key = Some(key);
        }
    }
    let source =
        source.filter(|name| !name.is_empty()).ok_or_else(|| "source is required".to_owned())?;
    let target = match (env, file_only_key) {
        (Some(name), None) => ReferenceTarget::Env(name),
        (Some(_), Some(key)) => {
            return Err(format!("{key} cannot be used with env: it applies only to files"));
        }
        (None, _) => {
            if file_target.name.is_empty() {
                file_target.name.clone_from(&source);
            }
            ReferenceTarget::File(file_target)
        }
    };
    Ok(Reference { source, target })
}

fn default_file_target(name: String) -> FileTarget {
    FileTarget { name, uid: "0".to_owned(), gid: "0".to_owned(), mode: MODE_DEFAULT }
}

/// References to add to a service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    add_secrets: Vec<SecretReference>,
    add_configs: Vec<ConfigReference>,
}

impl Changes {
    /// The changes that add these references. Their names are looked up through `ContentKind::get`.
    pub(crate) async fn find(
        connection: &Connection,
        secrets: &[Reference],
        configs: &[Reference],
    ) -> Result<Self, Error> {
        let mut changes = Self::default();
        for Reference { source, target } in secrets {
            let secret = SecretId::get(connection, source).await?;
            changes.add_secrets.push(SecretReference {
                secret_id: secret.id,
                secret_name: secret.spec.name,
                version: NEWEST_VERSION,
                target: target.clone(),
            });
        }
        for Reference { source, target } in configs {
            let config = ConfigId::get(connection, source).await?;
            changes.add_configs.push(ConfigReference {
                config_id: config.id,
                config_name: config.spec.name,
                version: NEWEST_VERSION,
                target: target.clone(),
            });
        }
        Ok(changes)
    }

    pub(crate) fn apply(&self, spec: &mut ServiceSpec) {
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.secrets.extend(self.add_secrets.iter().cloned());
        container.configs.extend(self.add_configs.iter().cloned());
    }
}

/// Removes references by name or ID.
pub(crate) fn remove_references(spec: &mut ServiceSpec, secrets: &[String], configs: &[String]) {
    let container = &mut Arc::make_mut(&mut spec.task).container;
    let is_listed =
        |keys: &[String], name: &str, id: &str| keys.iter().any(|key| key == name || key == id);
    container
        .secrets
        .retain(|used| !is_listed(secrets, &used.secret_name, used.secret_id.as_str()));
    container
        .configs
        .retain(|used| !is_listed(configs, &used.config_name, used.config_id.as_str()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_syntax() {
        let short = reference("db.pw").unwrap();
        assert_eq!(short.source, "db.pw");
        assert_eq!(short.target, ReferenceTarget::File(default_file_target("db.pw".into())));
        assert_eq!(reference("source=db.pw").unwrap(), short);
        let long = reference("source=db,target=/etc/pw,uid=33,gid=34,mode=0440").unwrap();
        let expected =
            FileTarget { name: "/etc/pw".into(), uid: "33".into(), gid: "34".into(), mode: 0o440 };
        assert_eq!(long.target, ReferenceTarget::File(expected));
        let env = reference("src=db,env=DB_PASSWORD").unwrap();
        assert_eq!(env.target, ReferenceTarget::Env("DB_PASSWORD".into()));
    }

    #[test]
    fn invalid_references_are_rejected() {
        for (text, problem) in [
            ("target=x", "source is required"),
            ("source=a,mode=9", "not an octal"),
            ("source=a,color=red", "unexpected key"),
            ("source=a,b", "key=value"),
            ("source=a,env=A,uid=3", "uid cannot be used with env"),
        ] {
            let error = reference(text).unwrap_err();
            assert!(error.contains(problem), "{text}: {error}");
        }
    }
}
