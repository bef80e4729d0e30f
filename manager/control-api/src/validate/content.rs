//! Validates secrets, configs and references to them.

use std::collections::BTreeSet;

use types::container_spec::plain_path;
use types::secret::{CONFIG_BYTES_MAX, ContentId, FileTarget, ReferenceTarget, SECRET_BYTES_MAX};
use types::{ConfigSpec, ContainerSpec, SecretSpec};

use super::{Checked, Invalid, labels, text};

/// Maximum file mode. Set-ID and sticky bits have no effect on these files.
const MODE_MAX: u32 = 0o777;

/// Validates a secret. `size` is the size of its content, if it has any.
pub fn secret(spec: &SecretSpec, size: Option<usize>) -> Checked {
    content_name("Name", &spec.name)?;
    labels("Labels", &spec.labels)?;
    match (&spec.driver, size) {
        // Without a driver, missing data is rejected like empty data.
        (None, _) => data_size(size.unwrap_or(0), SECRET_BYTES_MAX),
        (Some(_), Some(_)) => Err(Invalid::new("Data", "must be empty for a secret with a driver")),
        (Some(driver), None) if driver.name.is_empty() => {
            Err(Invalid::new("Driver.Name", "a secret's driver must have a name"))
        }
        (Some(driver), None) => labels("Driver.Options", &driver.options),
    }
}

/// Validates a config. `size` is the size of its content.
pub fn config(spec: &ConfigSpec, size: usize) -> Checked {
    content_name("Name", &spec.name)?;
    labels("Labels", &spec.labels)?;
    data_size(size, CONFIG_BYTES_MAX)
}

/// Checks that content is not empty and has at most `max` bytes.
pub fn data_size(size: usize, max: usize) -> Checked {
    if (1..=max).contains(&size) {
        return Ok(());
    }
    // As in Docker, the message states an exclusive limit.
    let problem = format!("must be larger than 0 and less than {} bytes, and has {size}", max + 1);
    Err(Invalid::new("Data", problem))
}

/// Validates the name of a secret or config.
pub fn content_name(field: &str, name: &str) -> Checked {
    types::secret::check_name(name).map_err(|problem| Invalid::new(field, problem))
}

/// Validates the references of a container to secrets and configs: each target must be valid and
/// unique, also among the mounts. Paths are compared in the normalized form of `plain_path`.
pub fn references(container: &ContainerSpec) -> Checked {
    let mut targets: BTreeSet<_> =
        container.mounts.iter().map(|mount| plain_path(&mount.target)).collect();
    for reference in container.contents() {
        let kind = reference.id.kind();
        let name = reference.name;
        let field = format!("ContainerSpec.{}[{name:?}]", field_name(reference.id));
        let target = match reference.target {
            ReferenceTarget::Env(variable) => {
                check_env_name(&format!("{field}.Env"), variable)?;
                variable.clone()
            }
            ReferenceTarget::File(file) => {
                check_file_target(&field, file)?;
                let (full_path, _) = reference.file().expect("the target is a file");
                plain_path(&full_path)
            }
        };
        if !targets.insert(target.clone()) {
            return Err(Invalid::new(
                field,
                format!("{kind} references must not have a conflicting target {target:?}"),
            ));
        }
    }
    Ok(())
}

/// The field of a container spec with the references of this kind.
fn field_name(id: ContentId) -> &'static str {
    match id {
        ContentId::Secret(_) => "Secrets",
        ContentId::Config(_) => "Configs",
    }
}

fn check_env_name(field: &str, name: &str) -> Checked {
    // The check below also rejects NUL, but this one has a more precise message.
    text::no_nul(field, name)?;
    let is_allowed = |symbol: char| symbol.is_ascii_alphanumeric() || symbol == '_';
    let has_valid_start = name.starts_with(|first: char| !first.is_ascii_digit());
    if has_valid_start && name.chars().all(is_allowed) {
        return Ok(());
    }
    let problem = format!(
        "{name:?} is not a valid variable name: use letters, digits and '_', without a leading \
         digit"
    );
    Err(Invalid::new(field, problem))
}

fn check_file_target(field: &str, file: &FileTarget) -> Checked {
    let name = &file.name;
    let name_field = format!("{field}.File.Name");
    text::no_nul(&name_field, name)?;
    let path = plain_path(name);
    let top_directory = path.trim_start_matches('/').split('/').next();
    let reason = if path.is_empty() {
        Some("a target is required")
    } else if name.ends_with('/') {
        Some("it must be a file")
    } else if name.split('/').any(|part| part == "..") {
        Some("it must not contain \"..\"")
    } else if name.starts_with('/') && top_directory == Some("proc") {
        Some("targets in /proc are not allowed")
    } else {
        None
    };
    if let Some(reason) = reason {
        return Err(Invalid::new(name_field, format!("invalid target {name:?}: {reason}")));
    }
    for (id_field, id) in [("UID", &file.uid), ("GID", &file.gid)] {
        if id.parse::<u32>().is_err() {
            let problem = format!("{id:?} must be a number");
            return Err(Invalid::new(format!("{field}.File.{id_field}"), problem));
        }
    }
    if file.mode > MODE_MAX {
        return Err(Invalid::new(
            format!("{field}.File.Mode"),
            format!("{:#o} is not a valid file mode: the maximum is {MODE_MAX:#o}", file.mode),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use types::secret::{ConfigReference, SecretReference};
    use types::{ConfigId, SecretId};

    use super::*;
    use crate::testing::file_target;

    fn container(secrets: &[ReferenceTarget], configs: &[ReferenceTarget]) -> ContainerSpec {
        let mut container = ContainerSpec::default();
        for target in secrets {
            container.secrets.push(SecretReference {
                secret_id: SecretId::from_number(1),
                secret_name: "s".into(),
                version: 1,
                target: target.clone(),
            });
        }
        for target in configs {
            container.configs.push(ConfigReference {
                config_id: ConfigId::from_number(1),
                config_name: "c".into(),
                version: 1,
                target: target.clone(),
            });
        }
        container
    }

    #[test]
    fn names_are_short_and_end_with_letters_or_digits() {
        for (name, valid) in [
            ("db.password-1_x", true),
            ("7", true),
            (&"a".repeat(64), true),
            (&"a".repeat(65), false),
            ("", false),
            (".db", false),
            ("db-", false),
            ("d b", false),
            ("d/b", false),
            ("dé", false),
        ] {
            assert_eq!(content_name("Name", name).is_ok(), valid, "{name}");
        }
    }

    #[test]
    fn data_is_neither_empty_nor_above_the_limits_of_docker() {
        let spec = SecretSpec { name: "db".into(), ..SecretSpec::default() };
        for (size, valid) in [(0, false), (1, true), (511_999, true), (512_000, false)] {
            assert_eq!(secret(&spec, Some(size)).is_ok(), valid, "{size}");
        }
        let spec = ConfigSpec { name: "db".into(), ..ConfigSpec::default() };
        for (size, valid) in [(0, false), (1_023_999, true), (1_024_000, false)] {
            assert_eq!(config(&spec, size).is_ok(), valid, "{size}");
        }
    }

    #[test]
    fn driver_replaces_content() {
        let mut spec = SecretSpec {
            name: "db".into(),
            driver: Some(types::secret::Driver::default()),
            ..SecretSpec::default()
        };
        assert!(secret(&spec, None).is_err(), "a driver needs a name");
        spec.driver.as_mut().unwrap().name = "vault".into();
        assert_eq!(secret(&spec, None), Ok(()));
        assert!(secret(&spec, Some(1)).is_err(), "a driver excludes content");
    }

    #[test]
    fn targets_must_be_valid_and_unique() {
        let env = |name: &str| ReferenceTarget::Env(name.into());
        let mut named_owner = file_target("x");
        if let ReferenceTarget::File(file) = &mut named_owner {
            file.uid = "root".into();
        }
        let mut setuid = file_target("x");
        if let ReferenceTarget::File(file) = &mut setuid {
            file.mode = 0o4755;
        }
        // Relative targets of secrets are below /run/secrets, and those of configs below the root.
        let distinct = container(&["a", "b"].map(file_target), &["a", "/etc/x"].map(file_target));
        assert_eq!(references(&distinct), Ok(()));
        for (secrets, configs, problem) in [
            (
                vec![file_target("/etc/a/./b")],
                vec![file_target("etc/a//b")],
                "conflicting target \"/etc/a/b\"",
            ),
            (vec![file_target("a"), file_target("/run/secrets/a")], vec![], "conflicting target"),
            (vec![env("DB"), env("DB")], vec![], "conflicting target \"DB\""),
            (vec![env("1DB")], vec![], "not a valid variable name"),
            (vec![env("")], vec![], "not a valid variable name"),
            (vec![file_target("")], vec![], "a target is required"),
            (vec![file_target("a/")], vec![], "must be a file"),
            (vec![file_target("../a")], vec![], "must not contain"),
            (vec![file_target("/proc/a")], vec![], "targets in /proc"),
            (vec![file_target("/")], vec![], "a target is required"),
            (vec![named_owner], vec![], "must be a number"),
            (vec![setuid], vec![], "not a valid file mode"),
        ] {
            let error = references(&container(&secrets, &configs)).expect_err(problem).to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
