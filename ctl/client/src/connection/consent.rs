//! Sends the managers the kinds of risks that the user accepts. If they refuse a write because of others, it asks
//! the user on a terminal, and repeats the request.

use std::io::IsTerminal as _;

use http_body_util::{BodyExt as _, Full};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::transport::Error;
use tower::ServiceExt as _;
use types::risk::RiskKinds;

use crate::connection::connect::Connection;
use crate::connection::stale::ControlChannel;
use crate::output;

/// The kinds of the option `--accept`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consent {
    pub(crate) accepted: RiskKinds,
    /// Whether the command leaves the terminal free for a question.
    pub(crate) may_ask: bool,
}

impl Consent {
    pub(super) async fn send(
        mut self,
        channel: ControlChannel,
        request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let is_write = proto::changes_cluster(request.uri().path());
        if !(self.may_ask && is_write && std::io::stdin().is_terminal()) {
            return channel.oneshot(self.mark(request)).await;
        }
        // A write has one message, which is kept for the repetition.
        let (head, body) = request.into_parts();
        let message = match body.collect().await {
            Ok(collected) => collected.to_bytes(),
            Err(status) => return Ok(status.into_http()),
        };
        loop {
            let request = Request::from_parts(head.clone(), Body::new(Full::new(message.clone())));
            let response = channel.clone().oneshot(self.mark(request)).await?;
            let Some((problem, kinds)) = refusal(&response) else { return Ok(response) };
            if kinds.0.is_subset(&self.accepted.0) {
                return Ok(response);
            }
            output::note(format!("warning: {problem}"));
            if !confirm(&kinds).await {
                return Ok(Status::failed_precondition("nothing was changed").into_http());
            }
            self.accepted.0.extend(kinds.0);
        }
    }

    fn mark(&self, mut request: Request<Body>) -> Request<Body> {
        if !self.accepted.0.is_empty() {
            let kinds = HeaderValue::try_from(self.accepted.to_string());
            request.headers_mut().insert(proto::ACCEPT_KEY, kinds.expect("the names are ASCII"));
        }
        request
    }
}

/// The message and the kinds, if the managers have refused a write because of its risks.
fn refusal(response: &Response<Body>) -> Option<(String, RiskKinds)> {
    let kinds = response.headers().get(proto::RISKS_KEY)?.to_str().ok()?.parse().ok()?;
    Some((Status::from_header_map(response.headers())?.message().to_owned(), kinds))
}

/// Whether the user at a terminal accepts the risks that were just printed.
pub async fn confirm(kinds: &RiskKinds) -> bool {
    let question = format!("This has the risk {kinds}.");
    matches!(output::confirm_or_recommend(&question, "--accept").await, Ok(true))
}

/// Fails unless the user accepts these kinds of the risks that a command has just printed. `outcome`
/// then begins the error, as in `nothing was deployed`.
pub async fn require(
    connection: &Connection,
    kinds: &RiskKinds,
    outcome: &str,
) -> Result<(), crate::error::Error> {
    let open = RiskKinds(&kinds.0 - &connection.accepted().0);
    if open.0.is_empty() || confirm(&open).await {
        return Ok(());
    }
    Err(crate::error::Error::Failed(format!(
        "{outcome}: remove the risk that the warnings name, or accept it with --accept {open}"
    )))
}
