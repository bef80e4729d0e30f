//! Secrets and configs in assignment sets, the leader's messages with what a node must run.

use std::collections::BTreeSet;
use std::str::FromStr;

use executor::{Content, Contents, Data};
use proto::dispatcher as wire;
use types::SecretBytes;
use types::secret::{ContentId, ContentKey};

use crate::assignments::ApplyMode;

#[derive(Debug, Default)]
pub(crate) struct Changes {
    updates: Vec<(ContentKey, Content)>,
    removals: Vec<ContentKey>,
}

impl Changes {
    pub(crate) fn update_secret(&mut self, message: wire::SecretContent) {
        // Secrets arrive encrypted for this node, unlike configs. An empty error is an absent one.
        let data = match message.error.as_str() {
            "" => Data::Sealed(SecretBytes::new(message.data)),
            _ => Data::Missing(message.error),
        };
        let is_template = message.spec.is_some_and(|spec| spec.templated);
        if let Some(key) = decode_key(message.key, ContentId::Secret) {
            self.updates.push((key, Content { data, is_template }));
        }
    }

    pub(crate) fn update_config(&mut self, message: wire::ConfigContent) {
        let data = Data::Clear(SecretBytes::new(message.data));
        let is_template = message.spec.is_some_and(|spec| spec.templated);
        if let Some(key) = decode_key(message.key, ContentId::Config) {
            self.updates.push((key, Content { data, is_template }));
        }
    }

    pub(crate) fn remove_secret(&mut self, key: wire::ContentKey) {
        self.removals.extend(decode_key(Some(key), ContentId::Secret));
    }

    pub(crate) fn remove_config(&mut self, key: wire::ContentKey) {
        self.removals.extend(decode_key(Some(key), ContentId::Config));
    }

    /// Applies the changes to the contents in memory. `Replace` removes all that are not updated.
    pub(crate) fn apply(self, mode: ApplyMode, contents: &Contents) {
        if mode == ApplyMode::Replace {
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

/// Decodes the key that identifies one version of a secret or config, for one task or, with an
/// empty task ID, for all tasks. Returns `None` if the key is missing or has an invalid ID.
fn decode_key<I: FromStr>(
    message: Option<wire::ContentKey>,
    kind: fn(I) -> ContentId,
) -> Option<ContentKey> {
    let message = message?;
    let task = match message.task_id.as_str() {
        "" => None,
        task => Some(task.parse().ok()?),
    };
    let Ok(id) = message.id.parse() else {
        tracing::error!(id = message.id, "ignored secret or config with invalid ID");
        return None;
    };
    Some(ContentKey { id: kind(id), version: message.version, task })
}

#[cfg(test)]
mod tests {
    use types::{ConfigId, SecretId};

    use super::*;

    fn key(id: String, version: u64) -> wire::ContentKey {
        wire::ContentKey { id, version, task_id: String::new() }
    }

    fn secret(id: String, version: u64) -> wire::SecretContent {
        wire::SecretContent { key: Some(key(id, version)), ..wire::SecretContent::default() }
    }

    #[test]
    fn assignment_sets_add_remove_and_replace_content() {
        let contents = Contents::new();
        let secret_id = SecretId::from_number(1).to_string();
        let config_id = ConfigId::from_number(1).to_string();
        let mut complete_set = Changes::default();
        complete_set.update_secret(secret(secret_id.clone(), 1));
        complete_set.update_config(wire::ConfigContent {
            key: Some(key(config_id.clone(), 4)),
            ..wire::ConfigContent::default()
        });
        complete_set.update_secret(secret("?".into(), 1));
        complete_set.apply(ApplyMode::Replace, &contents);
        assert_eq!(contents.keys().len(), 2, "the invalid ID is ignored");

        let mut removal = Changes::default();
        removal.remove_config(key(config_id, 4));
        removal.apply(ApplyMode::Merge, &contents);
        assert_eq!(contents.keys().len(), 1, "the secret remains");

        let mut new_version = Changes::default();
        new_version.update_secret(secret(secret_id, 2));
        new_version.apply(ApplyMode::Replace, &contents);
        assert_eq!(contents.keys()[0].version, 2, "the old version is replaced");
        Changes::default().apply(ApplyMode::Replace, &contents);
        assert_eq!(contents.keys(), [], "an empty complete set removes everything");
    }
}
