//! An ACME authority with renewal information, and DNS, in simulated time. It checks no signatures.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use http::{Request, Response};
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair};
use serde_json::{Value, json};
use time::OffsetDateTime;
use types::{System, Timestamp};

use crate::Internet;

pub(super) const URL: &str = "https://ca.test";
/// Time that a response needs, in which its leader can be lost.
pub(super) const LATENCY: Duration = Duration::from_millis(10);

pub(super) struct TestAuthority {
    pub(super) system: System,
    pub(super) records: Mutex<Records>,
}

/// The behavior that a test sets, and the requests and orders that the authority has received.
#[derive(Default)]
pub(super) struct Records {
    /// The answer of DNS for every host.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// If set, all requests get status 503 with this `Retry-After`.
    pub(super) outage: Option<&'static str>,
    pub(super) fails_validation: bool,
    /// The suggested renewal window. Without one, the authority offers no renewal information.
    pub(super) window: Option<Range<Timestamp>>,
    pub(super) requests: Vec<Timestamp>,
    pub(super) orders: Vec<Order>,
}

pub(super) struct Order {
    pub(super) at: Timestamp,
    pub(super) status: &'static str,
    /// The identifier of the certificate that this order renews, or null.
    pub(super) replaces: Value,
    chain: String,
}

impl TestAuthority {
    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }

    fn respond(&self, request: &Request<Bytes>) -> Response<Bytes> {
        let mut records = self.records();
        let now = self.system.now();
        records.requests.push(now);
        let response = Response::builder().header("Replay-Nonce", "nonce");
        if let Some(time) = records.outage {
            return response.status(503).header("Retry-After", time).body("<html>".into()).unwrap();
        }
        let jws: Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let payload: Value = serde_json::from_slice(&decode(&jws["payload"])).unwrap_or_default();
        // Paths are `/RESOURCE/ORDER_INDEX`. Without an index, that of the next order is used.
        let mut path = request.uri().path().split('/').skip(1);
        let resource = path.next().unwrap();
        let index =
            path.next().and_then(|segment| segment.parse().ok()).unwrap_or(records.orders.len());
        let body = match records.handle(resource, index, &payload, now) {
            Value::String(text) => text,
            json => json.to_string(),
        };
        response.header("Location", format!("{URL}/order/{index}")).body(body.into()).unwrap()
    }
}

impl Records {
    /// Applies a request, and returns the body of the response. A JSON string is sent as raw text.
    fn handle(&mut self, resource: &str, index: usize, payload: &Value, now: Timestamp) -> Value {
        match resource {
            "directory" => {
                return json!({
                    "newNonce": format!("{URL}/empty"), "newAccount": format!("{URL}/empty"),
                    "newOrder": format!("{URL}/new"), "meta": {"termsOfService": "terms"},
                    "renewalInfo": self.window.as_ref().map(|_| format!("{URL}/window")),
                });
            }
            "empty" => return json!({}),
            "window" => {
                let Range { start, end } = self.window.clone().unwrap();
                let window = json!({"start": start.to_string(), "end": end.to_string()});
                return json!({"suggestedWindow": window});
            }
            "new" => self.orders.push(Order {
                at: now,
                status: "pending",
                replaces: payload["replaces"].clone(),
                chain: String::new(),
            }),
            "challenge" => {
                self.orders[index].status = if self.fails_validation { "invalid" } else { "ready" }
            }
            "finalize" => {
                let order = &mut self.orders[index];
                assert_eq!(order.status, "ready");
                order.status = "valid";
                order.chain = sign(decode(&payload["csr"]), now);
            }
            _ => {}
        }
        let order = &self.orders[index];
        let url = |name| format!("{URL}/{name}/{index}");
        let error = (order.status == "invalid").then(|| json!({"detail": "port 80 timed out"}));
        let challenge = json!({
            "type": "http-01", "url": url("challenge"), "token": "t", "status": "pending",
            "error": error,
        });
        match resource {
            "chain" => order.chain.clone().into(),
            "challenge" => challenge,
            "authorization" => json!({
                "identifier": {"type": "dns", "value": ""}, "status": "pending",
                "challenges": [challenge],
            }),
            _ => json!({
                "status": order.status, "authorizations": [url("authorization")],
                "finalize": url("finalize"), "certificate": url("chain"),
                "replaces": order.replaces,
            }),
        }
    }
}

fn decode(text: &Value) -> Vec<u8> {
    BASE64_URL_SAFE_NO_PAD.decode(text.as_str().unwrap_or_default()).unwrap()
}

/// A certificate for 90 days.
fn sign(request: Vec<u8>, now: Timestamp) -> String {
    let mut request = CertificateSigningRequestParams::from_der(&request.into()).unwrap();
    request.params.not_before = OffsetDateTime::from_unix_timestamp_nanos(now.0.into()).unwrap();
    request.params.not_after = request.params.not_before + 90 * super::DAY;
    request.params.use_authority_key_identifier_extension = true;
    let issuer = rcgen::Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
    request.signed_by(&issuer).unwrap().pem()
}

#[boxed::future]
impl Internet for TestAuthority {
    async fn request(&self, request: Request<Bytes>, _root: String) -> io::Result<Response<Bytes>> {
        let response = self.respond(&request);
        tokio::time::sleep(LATENCY).await;
        Ok(response)
    }

    async fn resolve(&self, _host: String) -> BTreeSet<IpAddr> {
        self.records().addresses.clone()
    }
}
