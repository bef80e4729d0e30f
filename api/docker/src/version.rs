//! Versions of Docker's API.

use crate::Error;

/// A version `1.N` of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("1.{_0}")]
pub(crate) struct Version(pub(crate) u16);

impl Version {
    pub(crate) const MIN: Self = Self(24);
    /// The version that is offered in negotiation, and whose fields the answers have.
    pub(crate) const OFFERED: Self = Self(52);
    /// The same version as a text. A test keeps both equal.
    pub(crate) const OFFERED_TEXT: &str = docker_wire::release::API_VERSION;
    /// The newest version that is accepted. Clients that do not negotiate get the same answers.
    const ACCEPTED_MAX: Self = Self(55);

    /// Splits the path of a request into the version and the rest. A path without a version means
    /// [`Self::OFFERED`]. Returns `None` for a malformed version, and `Err` for an unsupported one.
    pub(crate) fn split(path: &str) -> Option<Result<(Self, &str), Error>> {
        let unversioned = Some(Ok((Self::OFFERED, path)));
        let Some(versioned) = path.strip_prefix("/v") else { return unversioned };
        let (version, rest) = versioned.split_at(versioned.find('/').unwrap_or(versioned.len()));
        // Paths such as `/volumes` also begin with `/v`.
        let Some((major_text, minor_text)) = version.split_once('.') else { return unversioned };
        // A number that overflows becomes the largest one, so that it is refused as too new.
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            is_number.then(|| text.parse::<u16>().unwrap_or(u16::MAX))
        };
        let major = number(major_text)?;
        let requested = Self(number(minor_text)?);
        if major == 0 || (major == 1 && requested < Self::MIN) {
            return Some(Err(too_old(version)));
        }
        if major > 1 || requested > Self::ACCEPTED_MAX {
            return Some(Err(Error::invalid(format!(
                "client version {version} is too new. Maximum supported API version is {}",
                Self::ACCEPTED_MAX
            ))));
        }
        Some(Ok((requested, rest)))
    }
}

fn too_old(version: &str) -> Error {
    Error::invalid(format!(
        "client version {version} is too old. Minimum supported API version is {}, please upgrade \
         your client to a newer version",
        Version::MIN
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_optional_and_limited() {
        let split = |path| {
            Version::split(path).map(|found| {
                found.map(|(version, rest)| (version.0, rest)).map_err(|error| error.to_string())
            })
        };
        assert_eq!(Version::OFFERED.to_string(), Version::OFFERED_TEXT);
        assert_eq!(split("/info"), Some(Ok((Version::OFFERED.0, "/info"))));
        assert_eq!(split("/volumes/v1.2"), Some(Ok((Version::OFFERED.0, "/volumes/v1.2"))));
        assert_eq!(split("/v1.24/info"), Some(Ok((24, "/info"))));
        assert_eq!(split("/v1.51"), Some(Ok((51, ""))));
        assert_eq!(split("/v1.55/info"), Some(Ok((55, "/info"))));
        for (path, expected) in [
            ("/v1.56/info", "too new"),
            ("/v1.23/info", "too old"),
            ("/v0.9/info", "too old"),
            ("/v1.99/info", "client version 1.99 is too new"),
            ("/v1.99999999999/info", "too new"),
            ("/v2.0/info", "too new"),
        ] {
            let problem = split(path).unwrap().unwrap_err();
            assert!(problem.contains(expected), "{path}: {problem}");
        }
        for path in ["/v1./info", "/v.1/info", "/va.b/info", "/v1.-1/info", "/v1.+1/x"] {
            assert_eq!(split(path), None, "{path}");
        }
    }
}
