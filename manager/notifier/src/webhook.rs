//! Sends messages as `{"text": "…"}`, which Slack and Mattermost accept. Discord, Telegram and ntfy do
//! too, with a suffix in their URL. The heartbeat is a request without a body.

use std::time::Duration;

use acme::Internet;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderValue, Request, Uri};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Some receivers, such as Discord, may block requests without this header.
const AGENT: &str = concat!("swarm/", env!("CARGO_PKG_VERSION"));

/// The URL of a receiver. Everyone who knows it can post there, so errors show only its host.
pub struct Webhook(Uri);

impl Webhook {
    /// Reads the content of a secret.
    pub fn parse(content: &[u8]) -> Result<Self, &'static str> {
        let invalid = "it must contain one URL that starts with https:// or http://";
        let text = types::text_file::read(content).map_err(|_| invalid)?;
        let url: Uri = text.trim().parse().map_err(|_| invalid)?;
        let authority = url.authority().ok_or(invalid)?;
        if !matches!(url.scheme_str(), Some("https" | "http")) || authority.host().is_empty() {
            return Err(invalid);
        }
        if authority.as_str().contains('@') {
            return Err(
                "its URL has user:password@, which is not supported: use a token in the URL",
            );
        }
        Ok(Self(url))
    }

    pub async fn send(&self, internet: &dyn Internet, text: &str) -> Result<(), String> {
        let body = Bytes::from(serde_json::json!({ "text": text }).to_string());
        let request = Request::post(&self.0).header(CONTENT_TYPE, "application/json").body(body);
        self.request(internet, request.expect("all parts are valid")).await
    }

    /// Tells a monitor that the swarm is alive.
    pub async fn beat(&self, internet: &dyn Internet) -> Result<(), String> {
        let request = Request::get(&self.0).body(Bytes::new());
        self.request(internet, request.expect("all parts are valid")).await
    }

    async fn request(
        &self,
        internet: &dyn Internet,
        mut request: Request<Bytes>,
    ) -> Result<(), String> {
        let host = self.0.host().unwrap_or_default();
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let system_roots = None;
        let sending = internet.request(request, system_roots);
        match tokio::time::timeout(TIMEOUT, sending).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(()),
            // The body of the response could repeat the URL.
            Ok(Ok(response)) => Err(format!("{host} has responded with {}", response.status())),
            Ok(Err(error)) => Err(format!("failed to reach {host}: {error}")),
            Err(_) => Err(format!("{host} has not responded within {TIMEOUT:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_contains_one_url_as_people_save_it() {
        let url = "https://ntfy.test/a?tpl=1&m={{.text}}";
        for content in [url.to_owned(), format!("\u{feff}{url}\r\n"), format!(" {url}\n\n")] {
            assert_eq!(Webhook::parse(content.as_bytes()).unwrap().0, url);
        }
        for content in
            ["", "ntfy.test/a", "ftp://a/b", "https://a b", "https://u:p@a/", "http://a\nb"]
        {
            assert!(Webhook::parse(content.as_bytes()).is_err(), "{content}");
        }
    }
}
