//! Credentials of registries in the headers of requests.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use http::HeaderMap;
use registry::Credentials;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use types::image::Reference;

const OPTIONAL_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// Docker's JSON with the credentials for a registry. Absent fields are empty.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuthConfig {
    username: String,
    password: String,
    #[serde(rename = "serveraddress")]
    pub(crate) server: String,
    #[serde(rename = "identitytoken")]
    identity_token: String,
    #[serde(rename = "registrytoken")]
    registry_token: String,
}

impl AuthConfig {
    /// A registry token takes precedence over an identity token, and that over a password.
    pub(crate) fn into_credentials(self) -> Option<Credentials> {
        let Self { username, password, identity_token, registry_token, .. } = self;
        if !registry_token.is_empty() {
            Some(Credentials::RegistryToken(registry_token))
        } else if !identity_token.is_empty() {
            Some(Credentials::IdentityToken { username, token: identity_token })
        } else if !username.is_empty() && !password.is_empty() {
            Some(Credentials::Password { username, password })
        } else {
            None
        }
    }
}

/// The credentials of a request. As in Docker, malformed ones count as none.
pub(crate) fn of(headers: &HeaderMap) -> Option<Credentials> {
    decode::<AuthConfig>(headers, "x-registry-auth")?.into_credentials()
}

/// The credentials of a request, unless they name another registry than that of the image.
pub(crate) fn for_image(headers: &HeaderMap, image: &Reference) -> Option<Credentials> {
    let config = decode::<AuthConfig>(headers, "x-registry-auth")?;
    let host = |address| domain_of(address).trim_end_matches(":443").to_ascii_lowercase();
    let is_for_image = config.server.is_empty() || host(&config.server) == host(image.domain());
    config.into_credentials().filter(|_| is_for_image)
}

/// The registry of an address, which is a host, or a URL such as `https://index.docker.io/v1/`.
fn domain_of(address: &str) -> &str {
    let location = address.split_once("://").map_or(address, |(_scheme, rest)| rest);
    match location.split_once('/').map_or(location, |(host, _path)| host) {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

/// The credentials of a build, by the host of each registry that its client has logged in to.
pub(crate) fn by_registry(headers: &HeaderMap) -> BTreeMap<String, Credentials> {
    let configs = decode::<BTreeMap<String, AuthConfig>>(headers, "x-registry-config");
    let usable = configs.unwrap_or_default().into_iter().filter_map(|(address, config)| {
        Some((domain_of(&address).to_owned(), config.into_credentials()?))
    });
    usable.collect()
}

/// Decodes JSON in base64, for which clients use either alphabet. Its keys can have any case.
fn decode<T: DeserializeOwned>(headers: &HeaderMap, name: &str) -> Option<T> {
    let header = headers.get(name)?.as_bytes();
    let decode_as = |alphabet| GeneralPurpose::new(alphabet, OPTIONAL_PADDING).decode(header).ok();
    let json = decode_as(&URL_SAFE).or_else(|| decode_as(&STANDARD))?;
    crate::json::convert(serde_json::from_slice(&json).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_have_several_forms() {
        let from_header = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("x-registry-auth", http::HeaderValue::from_static(value));
            of(&headers)
        };
        // The `?` is encoded as a character in which the two alphabets differ.
        let expected =
            Credentials::Password { username: "u?".to_owned(), password: "p".to_owned() };
        // {"username":"u?","password":"p"} in URL-safe base64, then unpadded, then standard.
        for text in [
            "eyJ1c2VybmFtZSI6InU_IiwicGFzc3dvcmQiOiJwIn0=",
            "eyJ1c2VybmFtZSI6InU_IiwicGFzc3dvcmQiOiJwIn0",
            "eyJ1c2VybmFtZSI6InU/IiwicGFzc3dvcmQiOiJwIn0=",
        ] {
            assert_eq!(from_header(text), Some(expected.clone()), "{text}");
        }
        // An empty object, an empty header, invalid base64 and truncated JSON.
        for text in ["e30=", "", "!", "eyJ1c2VybmFtZSI6"] {
            assert_eq!(from_header(text), None, "{text}");
        }
    }
}
