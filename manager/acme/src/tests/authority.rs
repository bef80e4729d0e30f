//! An ACME authority with renewal information, and DNS, in simulated time. It checks no signatures.

use std::collections::BTreeSet;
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
use types::certificate::{LegoCall, LegoOutcome};
use types::{System, Timestamp};

use crate::internet::{HttpResult, Internet};

pub(super) const URL: &str = "https://ca.test";
/// Time that a response needs. Meanwhile, the manager that waits for it can lose its leadership.
pub(super) const LATENCY: Duration = Duration::from_millis(10);
/// Time that a run of lego needs.
pub(super) const LEGO_TIME: Duration = Duration::from_secs(5);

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
    pub(super) request_times: Vec<Timestamp>,
    pub(super) orders: Vec<Order>,
    /// If set, lego fails with this message.
    pub(super) lego_error: Option<&'static str>,
    pub(super) lego_calls: Vec<(Timestamp, LegoCall)>,
}

pub(super) struct Order {
    pub(super) at: Timestamp,
    pub(super) status: &'static str,
    /// The identifier of the certificate that this order renews, or null.
    pub(super) replaces: Value,
    chain: Option<String>,
}

impl TestAuthority {
    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }

    fn respond(&self, request: &Request<Bytes>) -> Response<Bytes> {
        let mut records = self.records();
        let now = self.system.now();
        records.request_times.push(now);
        let response = Response::builder().header("Replay-Nonce", "nonce");
        if let Some(wait) = records.outage {
            return response.status(503).header("Retry-After", wait).body("<html>".into()).unwrap();
        }
        // Both are null where absent: GET has no body, and POST-as-GET has no payload.
        let jws: Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let payload: Value = serde_json::from_slice(&decode(&jws["payload"])).unwrap_or_default();
        // Paths are `/RESOURCE/ORDER_INDEX`. Without an index, that of the next order is used.
        let mut path = request.uri().path().split('/').skip(1);
        let resource = path.next().unwrap();
        let index =
            path.next().and_then(|segment| segment.parse().ok()).unwrap_or(records.orders.len());
        let body = match resource {
            "chain" => records.orders[index].chain.clone().unwrap_or_default(),
            _ => records.handle(resource, index, &payload, now).to_string(),
        };
        response.header("Location", format!("{URL}/order/{index}")).body(body.into()).unwrap()
    }
}

impl Records {
    /// Applies a request, and returns the body of the response.
    fn handle(&mut self, resource: &str, index: usize, payload: &Value, now: Timestamp) -> Value {
        match resource {
            "directory" => {
                return json!({
                    "newNonce": format!("{URL}/empty"), "newAccount": format!("{URL}/empty"),
                    "newOrder": format!("{URL}/new"), "meta": {"termsOfService": "terms"},
                    "renewalInfo": self.window.as_ref().map(|_| format!("{URL}/window")),
                });
            }
            // Requests for a nonce or an account only need the headers of the response.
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
                chain: None,
            }),
            "challenge" => {
                self.orders[index].status = if self.fails_validation { "invalid" } else { "ready" }
            }
            "finalize" => {
                let order = &mut self.orders[index];
                assert_eq!(order.status, "ready");
                order.status = "valid";
                let der = decode(&payload["csr"]);
                let request = CertificateSigningRequestParams::from_der(&der.into()).unwrap();
                order.chain = Some(sign(request, now));
            }
            "order" | "authorization" => {}
            _ => panic!("unknown resource {resource}"),
        }
        self.describe(resource, index)
    }

    /// The challenge or the authorization of an order; for other resources, the order itself.
    fn describe(&self, resource: &str, index: usize) -> Value {
        let order = &self.orders[index];
        let url = |name| format!("{URL}/{name}/{index}");
        let error = (order.status == "invalid").then(|| json!({"detail": "port 80 timed out"}));
        let challenge = json!({
            "type": "http-01", "url": url("challenge"), "token": "t", "status": "pending",
            "error": error,
        });
        match resource {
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

/// Signs a certificate request for 90 days, with a new issuer.
fn sign(mut request: CertificateSigningRequestParams, now: Timestamp) -> String {
    request.params.not_before = OffsetDateTime::from_unix_timestamp_nanos(now.0.into()).unwrap();
    request.params.not_after = request.params.not_before + 90 * super::DAY;
    // Requests for renewal information identify a certificate with this extension.
    request.params.use_authority_key_identifier_extension = true;
    let issuer = rcgen::Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
    request.signed_by(&issuer).unwrap().pem()
}

#[boxed::future]
impl Internet for TestAuthority {
    async fn request(&self, request: Request<Bytes>, _root_pem: Option<String>) -> HttpResult {
        let response = self.respond(&request);
        tokio::time::sleep(LATENCY).await;
        Ok(response)
    }

    async fn resolve(&self, _host: String) -> BTreeSet<IpAddr> {
        self.records().addresses.clone()
    }

    async fn run_lego(&self, call: LegoCall) -> Result<LegoOutcome, String> {
        self.records().lego_calls.push((self.system.now(), call.clone()));
        tokio::time::sleep(LEGO_TIME).await;
        let pem = str::from_utf8(call.files["request.pem"].bytes()).unwrap();
        let request = CertificateSigningRequestParams::from_pem(pem).unwrap();
        let error = self.records().lego_error;
        Ok(LegoOutcome {
            image: call.image.clone(),
            code: i32::from(error.is_some()),
            output: error.unwrap_or_default().to_owned(),
            chain: sign(request, self.system.now()).into_bytes(),
        })
    }
}
