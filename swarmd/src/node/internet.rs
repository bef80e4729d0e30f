//! How a manager reaches the outside: through the network of this machine, and through lego in a
//! container.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Weak;

use bytes::Bytes;
use http::{Request, Response};
use manager::acme::{HostInternet, Internet};
use types::certificate::{LegoCall, LegoOutcome};

use crate::environment::Environment;

/// The reference is weak, because connections to the manager can outlast the daemon.
pub(crate) struct NodeInternet(pub(crate) Weak<Environment>);

#[boxed::future]
impl Internet for NodeInternet {
    async fn request(
        &self,
        request: Request<Bytes>,
        root_pem: Option<String>,
    ) -> io::Result<Response<Bytes>> {
        HostInternet.request(request, root_pem).await
    }

    async fn resolve(&self, host: String) -> BTreeSet<IpAddr> {
        HostInternet.resolve(host).await
    }

    async fn run_lego(&self, call: LegoCall) -> Result<LegoOutcome, String> {
        let tools = self.0.upgrade().and_then(|environment| environment.engine.tools.clone());
        match tools {
            Some(tools) => tools.run_lego(call).await.map_err(|error| error.to_string()),
            None => HostInternet.run_lego(call).await,
        }
    }
}
