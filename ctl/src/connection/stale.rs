//! Stale reads, which a manager answers from its own copy of the state. The user can request them.
//! A manager without a leader does so on its own, and the user then gets one warning per command.

use std::sync::Once;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::transport::{Channel, Error};
use tower::Service;

use crate::output;
use crate::output::human;

/// A channel for the control API.
#[derive(Clone, Debug)]
pub(crate) struct ControlChannel {
    pub(crate) channel: Channel,
    /// Whether the manager may answer from its own state, without consulting the other managers.
    pub(crate) permits_stale: bool,
}

impl Service<Request<Body>> for ControlChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if self.permits_stale {
            let value = HeaderValue::from_static("true");
            request.headers_mut().insert(proto::STALE_KEY, value);
        }
        let response = self.channel.call(request);
        async move {
            let response = response.await?;
            // Only responses that no quorum has confirmed have this header.
            let header = response.headers().get(proto::AGE_KEY);
            if let Some(age) = header.and_then(|millis| millis.to_str().ok()?.parse().ok()) {
                static ONCE: Once = Once::new();
                ONCE.call_once(|| {
                    output::note(format!("warning: {}", warning(Duration::from_millis(age))))
                });
            }
            Ok(response)
        }
        .boxed()
    }
}

/// The warning about stale data. `age` is the time for which the manager has had no leader, or zero
/// if it has a leader that does not respond.
pub(crate) fn warning(age: Duration) -> String {
    let cause = if age.is_zero() {
        "the leader does not respond".to_owned()
    } else {
        let time = human::duration(age).to_lowercase();
        format!("this manager has had no leader for {time}")
    };
    format!("the data can be old, because {cause}")
}
