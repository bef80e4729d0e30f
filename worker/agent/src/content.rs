//! Secrets and configs in assignment sets.

use std::collections::BTreeSet;

use executor::{Content, Contents, Data};
use proto::dispatcher as wire;
use types::SecretBytes;
use types::secret::{ContentId, ContentKey};

use crate::assignments::Effect;

/// Changes of secrets and configs.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    updates: Vec<(ContentKey, Content)>,
    removals: Vec<ContentKey>,
}

impl Changes {
    pub(crate) fn update_secret(&mut self, message: wire::SecretContent) {
        let data = match message.error.as_str() {
            "" => Data::Sealed(SecretBytes::new(message.data)),
            _ => Data::Missing(message.error),
        };
        let is_template = message.spec.is_some_and(|spec| spec.templated);
        if let Some(key) = secret_key(message.key) {
            self.updates.push((key, Content { data, is_template }));
        }
    }

    pub(crate) fn update_config(&mut self, message: wire::ConfigContent) {
        let data = Data::Clear(SecretBytes::new(message.data));
        let is_template = message.spec.is_some_and(|spec| spec.templated);
        if let Some(key) = config_key(message.key) {
            self.updates.push((key, Content { data, is_template }));
        }
    }

    pub(crate) fn remove_secret(&mut self, key: wire::ContentKey) {
        self.removals.extend(secret_key(Some(key)));
    }

    pub(crate) fn remove_config(&mut self, key: wire::ContentKey) {
        self.removals.extend(config_key(Some(key)));
    }

    /// Applies the changes to the secrets and configs that the node keeps in memory.
    pub(crate) fn apply(self, effect: Effect, contents: &Contents) {
        if effect == Effect::Replace {
            let assigned: BTreeSet<_> = self.updates.iter().map(|(key, _)| *key).collect();
            contents.retain(&assigned);
        }
        for (key, content) in self.updates {
            contents.put(key, content);
        }
        for key in &self.removals {
            contents.remove(key);
        }
    }
}

fn secret_key(message: Option<wire::ContentKey>) -> Option<ContentKey> {
    decode_key(message, |id| id.parse().ok().map(ContentId::Secret))
}

fn config_key(message: Option<wire::ContentKey>) -> Option<ContentKey> {
    decode_key(message, |id| id.parse().ok().map(ContentId::Config))
}

/// Decodes the key that identifies one version of a secret or config, for one task or, with an
/// empty task ID, for all tasks. Returns `None` if the key is missing or has an invalid ID.
fn decode_key(
    message: Option<wire::ContentKey>,
    parse_id: impl Fn(&str) -> Option<ContentId>,
) -> Option<ContentKey> {
    let message = message?;
    let task = match message.task_id.as_str() {
        "" => None,
        task => Some(task.parse().ok()?),
    };
    let key = parse_id(&message.id).map(|id| ContentKey { id, version: message.version, task });
    if key.is_none() {
        tracing::error!(id = message.id, "ignored secret or config with invalid ID");
    }
    key
}

#[cfg(test)]
mod tests {
    use types::{ConfigId, SecretId};

    use super::*;

    fn key(id: String, version: u64) -> Option<wire::ContentKey> {
        Some(wire::ContentKey { id, version, task_id: String::new() })
    }

    #[test]
    fn assignment_sets_add_remove_and_replace_content() {
        let contents = Contents::new();
        let secret = SecretId::from_number(1).to_string();
        let config = ConfigId::from_number(1).to_string();
        let mut complete_set = Changes::default();
        complete_set.update_secret(wire::SecretContent {
            key: key(secret.clone(), 1),
            ..wire::SecretContent::default()
        });
        complete_set.update_config(wire::ConfigContent {
            key: key(config.clone(), 4),
            ..wire::ConfigContent::default()
        });
        complete_set.update_secret(wire::SecretContent {
            key: key("?".into(), 1),
            ..wire::SecretContent::default()
        });
        complete_set.apply(Effect::Replace, &contents);
        assert_eq!(contents.keys().len(), 2, "the invalid ID is ignored");

        let mut removal = Changes::default();
        removal.remove_config(key(config, 4).unwrap());
        removal.apply(Effect::Merge, &contents);
        assert_eq!(contents.keys().len(), 1, "the secret remains");

        let mut new_version = Changes::default();
        new_version.update_secret(wire::SecretContent {
            key: key(secret, 2),
            ..wire::SecretContent::default()
        });
        new_version.apply(Effect::Replace, &contents);
        assert_eq!(contents.keys()[0].version, 2, "the old version is replaced");
        Changes::default().apply(Effect::Replace, &contents);
        assert_eq!(contents.keys(), [], "an empty complete set removes everything");
    }
}
