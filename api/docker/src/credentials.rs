//! Credentials of registries in the headers of requests.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use http::HeaderMap;
use registry::Credentials;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Accepts base64 with and without padding.
const PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// The credentials that a client has for a registry.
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
    pub(crate) fn into_credentials(self) -> Option<Credentials> {
        match self {
            Self { registry_token: token, .. } if !token.is_empty() => {
                Some(Credentials::RegistryToken(token))
            }
            Self { identity_token: token, username, .. } if !token.is_empty() => {
                Some(Credentials::IdentityToken { username, token })
            }
            Self { username, password, .. } if !username.is_empty() && !password.is_empty() => {
                Some(Credentials::Password { username, password })
            }
            Self { .. } => None,
        }
    }
}

/// The credentials of a request. As in Docker, malformed ones count as none.
pub(crate) fn of(headers: &HeaderMap) -> Option<Credentials> {
    decode::<AuthConfig>(headers, "x-registry-auth")?.into_credentials()
}

/// The credentials of a build, by the host of each registry that its client has logged in to.
pub(crate) fn by_registry(headers: &HeaderMap) -> BTreeMap<String, Credentials> {
    let all = decode::<BTreeMap<String, AuthConfig>>(headers, "x-registry-config");
    let usable = all.into_iter().flatten().filter_map(|(address, config)| {
        let host = address.rsplit("://").next()?.split('/').next()?;
        let is_hub = ["index.docker.io", "registry-1.docker.io"].contains(&host);
        let host = if is_hub { "docker.io" } else { host };
        Some((host.to_owned(), config.into_credentials()?))
    });
    usable.collect()
}

fn decode<T: DeserializeOwned>(headers: &HeaderMap, name: &str) -> Option<T> {
    let header = headers.get(name)?.as_bytes();
    let decode = |alphabet| GeneralPurpose::new(alphabet, PADDING).decode(header).ok();
    let json = decode(&URL_SAFE).or_else(|| decode(&STANDARD))?;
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
        let password =
            Credentials::Password { username: "u?".to_owned(), password: "p".to_owned() };
        // {"username":"u?","password":"p"} in URL-safe base64, then unpadded, then standard.
        for text in [
            "eyJ1c2VybmFtZSI6InU_IiwicGFzc3dvcmQiOiJwIn0=",
            "eyJ1c2VybmFtZSI6InU_IiwicGFzc3dvcmQiOiJwIn0",
            "eyJ1c2VybmFtZSI6InU/IiwicGFzc3dvcmQiOiJwIn0=",
        ] {
            assert_eq!(from_header(text), Some(password.clone()), "{text}");
        }
        // An empty object, an empty header, invalid base64 and truncated JSON.
        for text in ["e30=", "", "!", "eyJ1c2VybmFtZSI6"] {
            assert_eq!(from_header(text), None, "{text}");
        }
    }
}
