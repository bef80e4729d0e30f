//! Signed images: the keys that a swarm trusts, and the images to which they apply.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Text;
use crate::image::{ImageName, Reference};
use crate::text::Value;

/// Two dummy components that keep the parser of image names from adding the namespace `library`.
const PADDING: &str = "/x/x";

/// A public key whose signature permits the images in its scope. Those in no scope need none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TrustedKey {
    pub scope: Text<Scope>,
    /// In PEM format.
    pub public_key: String,
}

impl TrustedKey {
    /// Whether the image needs a signature because of this key.
    #[must_use]
    pub fn applies_to(&self, image: &str) -> bool {
        // `value` fails if the stored text of the scope is invalid.
        match (self.scope.value(), image.parse()) {
            (Ok(scope), Ok(ImageName::Reference(name))) => scope.contains(&name),
            // An image ID or an invalid name has no registry, so only `Scope::All` contains it.
            (Ok(scope), _) => *scope == Scope::All,
            // A scope from a newer daemon can be invalid. Then all images need a signature.
            (Err(_), _) => true,
        }
    }
}

/// A set of image names.
/// `Display` describes the images, for sentences. This is not the syntax that `from_str` reads.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Scope {
    /// All images; written as an empty text.
    #[display("all images")]
    All,
    #[display("images of the registry {_0}")]
    Registry(String),
    /// A repository, and all below it.
    #[display("images of {registry}/{path}")]
    Repository { registry: String, path: String },
}

/// A text is not a [`Scope`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid scope {0:?}: expected a registry (example.com:5000) or a repository without a tag \
     (example.com/team, shop)"
)]
pub struct InvalidScope(String);

impl Scope {
    fn contains(&self, image: &Reference) -> bool {
        let is_in_registry = |registry: &str| image.domain().eq_ignore_ascii_case(registry);
        match self {
            Self::All => true,
            Self::Registry(registry) => is_in_registry(registry),
            Self::Repository { registry, path } => {
                let is_at_or_below_path = |name: &str| {
                    let rest = name.strip_prefix(path.as_str());
                    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                };
                // On Docker Hub, `shop` is a namespace, and the short form of `library/shop`.
                let is_official_image =
                    image.domain() == "docker.io" && image.familiar_name() == *path;
                is_in_registry(registry) && (is_at_or_below_path(image.path()) || is_official_image)
            }
        }
    }
}

impl FromStr for Scope {
    type Err = InvalidScope;

    fn from_str(text: &str) -> Result<Self, InvalidScope> {
        if text.is_empty() {
            return Ok(Self::All);
        }
        // The text is parsed as the start of an image name. For a registry, the path is just `x/x`.
        let padded_name = format!("{text}{PADDING}")
            .parse::<Reference>()
            .map_err(|_| InvalidScope(text.to_owned()))?;
        let registry = padded_name.domain().to_owned();
        Ok(match padded_name.path().strip_suffix(PADDING) {
            Some(path) => Self::Repository { registry, path: path.to_owned() },
            None => Self::Registry(registry),
        })
    }
}

/// Allows [`Text`] to keep the user's text together with the result of parsing it.
impl Value for Scope {}

/// A signature of an image, not yet verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The signed text, which names the digest of a manifest or index.
    pub message: String,
    /// ECDSA signature in DER format and Base64.
    pub value: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_apply_to_whole_components_of_names() {
        let id = format!("sha256:{}", "a".repeat(64));
        for (scope, image, applies) in [
            ("", "web:1", true),
            ("", &id, true),
            ("docker.io", "web:1", true),
            ("docker.io", &id, false),
            ("index.docker.io", "team/web", true),
            ("example.com", "example.com/web:1", true),
            ("example.com", "EXAMPLE.com/web:1", true),
            ("example.com", "example.com:5000/web:1", false),
            ("example.com", "example.com.test/web:1", false),
            ("example.com/team", "example.com/team:1", true),
            ("example.com/team", "example.com/team/a/b", true),
            ("example.com/team", "example.com/teams/a", false),
            ("example.com/team", "example.com/library/team", false),
            ("example.com/x", "example.com/y", false),
            ("shop", "docker.io/library/shop:1", true),
            ("shop", "shop/web", true),
            ("shop", "shops", false),
            ("docker.io/library", "web", true),
            ("not a scope", "web", true),
        ] {
            let key = TrustedKey { scope: scope.into(), ..TrustedKey::default() };
            assert_eq!(key.applies_to(image), applies, "{scope} and {image}");
        }
    }

    #[test]
    fn scopes_have_no_tags_or_patterns() {
        for text in ["team/web:1", "example.com/*", "web/", "a/B", "http://a.b"] {
            assert!(text.parse::<Scope>().is_err(), "{text}");
        }
    }
}
