//! Sends messages as `{"text": "…"}`, which Slack and Mattermost accept. Discord and ntfy do too, with
//! a suffix in their URL.

use std::time::Duration;

use acme::Internet;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Uri};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The URL of a receiver. Everyone who knows it can post there, so errors show only its host.
pub struct Webhook(Uri);

impl Webhook {
    /// Reads the content of a secret.
    pub fn parse(content: &[u8]) -> Result<Self, &'static str> {
        let invalid = "it must contain one URL that starts with https:// or http://";
        let text = types::text_file::decode(content).map_err(|_| invalid)?;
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
        let host = self.0.host().unwrap_or_default();
        let body = Bytes::from(serde_json::json!({ "text": text }).to_string());
        let request = Request::post(&self.0).header(CONTENT_TYPE, "application/json").body(body);
        let system_roots = None;
        let sending = internet.request(request.expect("all parts are valid"), system_roots);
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
