//! Names and IDs of images, in Docker's grammar.

pub mod copies;
pub mod login;
pub mod platform;
pub mod tag;
pub mod trust;

use std::str::FromStr;

use crate::text::Value;

const DOMAIN_DEFAULT: &str = "docker.io";
/// A previous name of the default registry that is still used in archives and scripts.
const DOMAIN_LEGACY: &str = "index.docker.io";
/// Namespace of repositories with a single component (`web`) in the default registry.
const NAMESPACE_DEFAULT: &str = "library";
const TAG_DEFAULT: &str = "latest";
/// An image ID is this prefix and the hexadecimal digits of a SHA-256 digest.
const ID_PREFIX: &str = "sha256:";
const SHA256_DIGITS: usize = 64;
/// Maximum length of `domain/path` in bytes, as in Docker's Go package `distribution/reference`.
const NAME_BYTES_MAX: usize = 255;
/// Maximum length of a tag in bytes (in the same Go package: `[\w][\w.-]{0,127}`).
const TAG_BYTES_MAX: usize = 128;

/// The image of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageName {
    Reference(Reference),
    /// `sha256:` and 64 hexadecimal digits: an image that a node has.
    Id(String),
}

/// A text is neither a reference nor an ID.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageNameError {
    #[error("image reference must be provided")]
    Missing,
    #[error("{text:?} is not a valid repository/tag: {problem}")]
    Invalid { text: String, problem: ReferenceError },
}

/// A normalized reference, `registry/repository:tag@sha256:…`: `web` is `docker.io/library/web`.
///
/// `Display` writes the short form (`web:latest`), [`Reference::canonical`] the complete one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", self.append_tag_and_digest(&self.familiar_name()))]
pub struct Reference {
    domain: String,
    path: String,
    tag: Option<String>,
    digest: Option<String>,
}

/// The reason why a text is not a [`Reference`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReferenceError {
    #[error("the name is empty")]
    Empty,
    #[error("a repository name must be lower case")]
    Uppercase,
    #[error("a repository name has at most {NAME_BYTES_MAX} characters")]
    TooLong,
    #[error("64 hexadecimal digits are an image id, not a name")]
    LooksLikeId,
    /// The part before the first slash is not a hostname with an optional port.
    #[error("the registry must be a host name with an optional port")]
    BadDomain,
    #[error(
        "a repository name is made of lower case letters and digits, \
         separated by `/`, `.`, `_`, `__` or dashes"
    )]
    BadPath,
    /// The part after the colon is not a tag.
    #[error(
        "a tag has up to 128 letters, digits, `_`, `.` and `-`, and does not start with `.` or `-`"
    )]
    BadTag,
    /// The part after the `@` is not a digest.
    #[error("a digest is `sha256:` and 64 lower case hexadecimal digits")]
    BadDigest,
}

impl FromStr for ImageName {
    type Err = ImageNameError;

    fn from_str(text: &str) -> Result<Self, ImageNameError> {
        match text.parse::<Reference>() {
            Ok(reference) => Ok(Self::Reference(reference)),
            Err(ReferenceError::LooksLikeId) => {
                let digits = text.trim_start_matches(ID_PREFIX);
                Ok(Self::Id(format!("{ID_PREFIX}{digits}")))
            }
            Err(ReferenceError::Empty) => Err(ImageNameError::Missing),
            Err(problem) => Err(ImageNameError::Invalid { text: text.to_owned(), problem }),
        }
    }
}

/// Allows specs to contain the name as [`crate::Text`].
impl Value for ImageName {}

impl crate::Text<ImageName> {
    /// The name, unless it is an ID or invalid.
    #[must_use]
    pub fn reference(&self) -> Option<&Reference> {
        match self.value() {
            Ok(ImageName::Reference(name)) => Some(name),
            Ok(ImageName::Id(_)) | Err(_) => None,
        }
    }
}

impl Reference {
    /// Registry with optional port: `docker.io`, `localhost:5000`.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// Repository in the registry: `library/web`.
    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// Digest, if the reference has one: `sha256:…`.
    pub fn digest(&self) -> Option<&str> {
        self.digest.as_deref()
    }

    /// Adds the tag `latest` if the reference has neither tag nor digest.
    #[must_use]
    pub fn with_default_tag(mut self) -> Self {
        if self.tag.is_none() && self.digest.is_none() {
            self.tag = Some(TAG_DEFAULT.to_owned());
        }
        self
    }

    /// The same repository with `tag` and without a digest.
    pub fn with_tag(mut self, tag: &str) -> Result<Self, ReferenceError> {
        check_tag(tag)?;
        self.tag = Some(tag.to_owned());
        self.digest = None;
        Ok(self)
    }

    #[must_use]
    pub fn without_digest(mut self) -> Self {
        self.digest = None;
        self
    }

    /// The same name with `digest`. A tag is kept only for display: the digest selects the image.
    pub fn pinned_to(mut self, digest: &str) -> Result<Self, ReferenceError> {
        check_digest(digest)?;
        self.digest = Some(digest.to_owned());
        Ok(self)
    }

    /// Like [`Self::pinned_to`], but removes the tag.
    pub fn with_digest(self, digest: &str) -> Result<Self, ReferenceError> {
        Ok(Self { tag: None, ..self.pinned_to(digest)? })
    }

    /// Whether both refer to the same repository, regardless of tags and digests.
    pub fn is_same_repository(&self, other: &Self) -> bool {
        self.domain == other.domain && self.path == other.path
    }

    /// Whether both have the same repository and tag, regardless of digests.
    pub fn is_same_tag(&self, other: &Self) -> bool {
        self.is_same_repository(other) && self.tag == other.tag
    }

    /// The complete form: `docker.io/library/web:latest`.
    pub fn canonical(&self) -> String {
        self.append_tag_and_digest(&format!("{}/{}", self.domain, self.path))
    }

    /// Registry and repository in short form (`web`), which Docker calls the familiar name.
    pub fn familiar_name(&self) -> String {
        let long_name = || format!("{}/{}", self.domain, self.path);
        if self.domain != DOMAIN_DEFAULT {
            return long_name();
        }
        let official_name = self
            .path
            .strip_prefix(NAMESPACE_DEFAULT)
            .and_then(|rest| rest.strip_prefix('/'))
            .filter(|rest| !rest.contains('/'));
        if let Some(short) = official_name {
            return short.to_owned();
        }
        // The short form of `docker.io/a.b/c` would be parsed as registry `a.b`.
        match self.path.split_once('/') {
            Some((first_component, _)) if !is_domain(first_component) => self.path.clone(),
            Some(_) | None => long_name(),
        }
    }

    fn append_tag_and_digest(&self, name: &str) -> String {
        let mut text = name.to_owned();
        if let Some(tag) = &self.tag {
            text.push(':');
            text.push_str(tag);
        }
        if let Some(digest) = &self.digest {
            text.push('@');
            text.push_str(digest);
        }
        text
    }
}

impl FromStr for Reference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        if text.is_empty() {
            return Err(ReferenceError::Empty);
        }
        if is_image_id(text) {
            return Err(ReferenceError::LooksLikeId);
        }
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest)),
            None => (text, None),
        };
        // A colon before the last slash separates the registry's port.
        let after_slash = rest.rfind('/').map_or(0, |at| at + 1);
        let tag_colon = rest[after_slash..].find(':').map(|offset| after_slash + offset);
        let (name, tag) = match tag_colon {
            Some(at) => (&rest[..at], Some(&rest[at + 1..])),
            None => (rest, None),
        };
        let (domain, path) = split_name(name)?;
        if let Some(tag) = tag {
            check_tag(tag)?;
        }
        if let Some(digest) = digest {
            check_digest(digest)?;
        }
        Ok(Self { domain, path, tag: tag.map(str::to_owned), digest: digest.map(str::to_owned) })
    }
}

/// Splits a name into domain (the registry) and path (the repository), and adds the defaults.
fn split_name(name: &str) -> Result<(String, String), ReferenceError> {
    let (domain, path) = match name.split_once('/') {
        Some((first_component, rest)) if is_domain(first_component) => (first_component, rest),
        Some(_) | None => (DOMAIN_DEFAULT, name),
    };
    let domain = if domain == DOMAIN_LEGACY { DOMAIN_DEFAULT } else { domain };
    check_domain(domain)?;
    check_path(path)?;
    let path = if domain == DOMAIN_DEFAULT && !path.contains('/') {
        format!("{NAMESPACE_DEFAULT}/{path}")
    } else {
        path.to_owned()
    };
    if domain.len() + "/".len() + path.len() > NAME_BYTES_MAX {
        return Err(ReferenceError::TooLong);
    }
    Ok((domain.to_owned(), path))
}

/// Whether the first component of a name is a registry, as defined by Docker.
fn is_domain(first_component: &str) -> bool {
    first_component.contains(['.', ':'])
        || first_component == "localhost"
        || first_component.bytes().any(|byte| byte.is_ascii_uppercase())
}

fn is_image_id(text: &str) -> bool {
    let digits = text.strip_prefix(ID_PREFIX).unwrap_or(text);
    digits.len() == SHA256_DIGITS && digits.bytes().all(is_lower_hex)
}

fn is_lower_hex(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'f')
}

fn check_domain(domain: &str) -> Result<(), ReferenceError> {
    // The colons of an IPv6 address are in brackets, and separate no port.
    let (host, port) = match domain.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        Some(_) | None => (domain, None),
    };
    let is_in_ipv6 = |byte: u8| byte.is_ascii_hexdigit() || byte == b':';
    let is_valid_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => !address.is_empty() && address.bytes().all(is_in_ipv6),
        None => host.split('.').all(is_domain_component),
    };
    let is_valid_port =
        port.is_none_or(|port| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()));
    if is_valid_host && is_valid_port { Ok(()) } else { Err(ReferenceError::BadDomain) }
}

fn is_domain_component(part: &str) -> bool {
    !part.is_empty()
        && !part.starts_with('-')
        && !part.ends_with('-')
        && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

fn check_path(path: &str) -> Result<(), ReferenceError> {
    if path.split('/').all(is_path_component) {
        return Ok(());
    }
    if path.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(ReferenceError::Uppercase);
    }
    Err(ReferenceError::BadPath)
}

/// Letters and digits, separated by one `.`, one or two `_`, or any number of dashes.
fn is_path_component(part: &str) -> bool {
    let is_lower_alphanumeric = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9');
    let bytes = part.as_bytes();
    let (Some(&first), Some(&last)) = (bytes.first(), bytes.last()) else { return false };
    if !is_lower_alphanumeric(first) || !is_lower_alphanumeric(last) {
        return false;
    }
    // Splitting at the letters and digits leaves the separators, and empty slices.
    bytes.split(|&byte| is_lower_alphanumeric(byte)).all(|separator| {
        matches!(separator, b"" | b"." | b"_" | b"__") || separator.iter().all(|&byte| byte == b'-')
    })
}

/// Accepts letters, digits and `_` and, except at the start, `.` and `-`.
pub fn check_tag(tag: &str) -> Result<(), ReferenceError> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let has_valid_start = tag.bytes().next().is_some_and(is_word);
    let has_valid_characters =
        tag.bytes().all(|byte| is_word(byte) || byte == b'.' || byte == b'-');
    if has_valid_start && has_valid_characters && tag.len() <= TAG_BYTES_MAX {
        Ok(())
    } else {
        Err(ReferenceError::BadTag)
    }
}

fn check_digest(digest: &str) -> Result<(), ReferenceError> {
    let (algorithm, hex) = digest.split_once(':').ok_or(ReferenceError::BadDigest)?;
    let digits = match algorithm {
        "sha256" => SHA256_DIGITS,
        "sha384" => 96,
        "sha512" => 128,
        _ => return Err(ReferenceError::BadDigest),
    };
    if hex.len() == digits && hex.bytes().all(is_lower_hex) {
        Ok(())
    } else {
        Err(ReferenceError::BadDigest)
    }
}

#[cfg(test)]
mod tests;
