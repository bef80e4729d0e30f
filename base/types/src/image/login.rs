//! Logins for registries. Each one knows its registry, and only hands out its credentials for the
//! name of an image in that registry. A caller therefore cannot send a password to another one.

use std::collections::{BTreeMap, BTreeSet};

use crate::SecretBytes;
use crate::image::Reference;

/// The owner of a login. Logins are tried in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum LoginOwner {
    /// The user has sent it with a command.
    #[display("your login")]
    User,
    /// `--with-registry-auth` has stored it with a service.
    #[display("the login of the service")]
    Service,
    /// `swarmctl registry login` has stored it for all nodes.
    #[display("the login of the swarm")]
    Swarm,
}

impl LoginOwner {
    /// How a user replaces such a login.
    #[must_use]
    pub fn remedy(self, registry: &str) -> String {
        match self {
            Self::User => format!("run `swarmctl login {registry}`"),
            Self::Service => "deploy again with --with-registry-auth".to_owned(),
            Self::Swarm => format!("run `swarmctl registry login {registry}`"),
        }
    }
}

/// A decrypted login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    pub owner: LoginOwner,
    registry: String,
    json: SecretBytes,
}

impl Login {
    /// A login for the registry of `image`. `json` contains the credentials.
    #[must_use]
    pub fn new(owner: LoginOwner, image: &Reference, json: &[u8]) -> Self {
        Self { owner, registry: image.domain().to_owned(), json: SecretBytes::new(json.to_vec()) }
    }

    /// The credentials as JSON, if the image is in the registry of this login.
    #[must_use]
    pub fn json_for(&self, image: &Reference) -> Option<&[u8]> {
        (self.registry == image.domain()).then(|| self.json.bytes())
    }
}

/// The logins of a service, encrypted with the cluster's key for secrets. It has one for each
/// registry, because trials and rollbacks run images of earlier registries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceLogins(BTreeMap<String, SecretBytes>);

impl ServiceLogins {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The login for the registry of an image.
    #[must_use]
    pub fn get(&self, image: &Reference) -> Option<&SecretBytes> {
        self.0.get(image.domain())
    }

    /// Replaces the login for the registry of an image.
    pub fn set(&mut self, image: &Reference, sealed: SecretBytes) {
        self.0.insert(image.domain().to_owned(), sealed);
    }

    /// Forgets the logins that none of these images needs.
    pub fn retain_for<'a>(&mut self, images: impl IntoIterator<Item = &'a Reference>) {
        let registries: BTreeSet<&str> = images.into_iter().map(Reference::domain).collect();
        self.0.retain(|registry, _| registries.contains(registry.as_str()));
    }

    /// The form in the store: the logins by the host and port of their registry.
    #[must_use]
    pub fn as_stored(&self) -> &BTreeMap<String, SecretBytes> {
        &self.0
    }

    #[must_use]
    pub fn from_stored(by_registry: BTreeMap<String, SecretBytes>) -> Self {
        Self(by_registry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_only_for_images_of_its_registry() {
        for (stored_for, requested, expected) in [
            ("a.test/web:1", "a.test/team/db", true),
            ("web", "index.docker.io/team/db", true),
            ("a.test/web", "b.test/web", false),
            ("a.test/web", "a.test:5000/web", false),
            ("a.test/web", "a.test.example/web", false),
            ("a.test/web", "docker.io/a.test/web", false),
        ] {
            let first: Reference = stored_for.parse().unwrap();
            let second: Reference = requested.parse().unwrap();
            let login = Login::new(LoginOwner::Swarm, &first, b"secret");
            assert_eq!(login.json_for(&second).is_some(), expected, "{requested}");
            let mut logins = ServiceLogins::default();
            logins.set(&first, SecretBytes::new(vec![1]));
            assert_eq!(logins.get(&second).is_some(), expected, "{requested}");
        }
    }
}
