//! Reads the access log of this node's proxy.

use std::time::Duration;

use proxy_client::{LogEntry, LogPosition, Proxy};
use types::Timestamp;
use types::route::LoggedRequest;

use super::Networks;

/// The position of one reader in the access log.
pub struct AccessLog {
    proxy: Proxy,
    position: LogPosition,
}

impl Networks {
    /// A reader that begins with the oldest request that is kept. `None` if the node cannot have a
    /// proxy.
    pub fn access_log(&self) -> Option<AccessLog> {
        Some(AccessLog { proxy: self.routes()?.proxy.clone(), position: LogPosition::default() })
    }
}

impl AccessLog {
    /// The requests since the last call, and the number of those that are no longer kept.
    pub async fn read(&mut self) -> Result<(Vec<LoggedRequest>, u64), String> {
        let page = self.proxy.read_log(self.position).await.map_err(|error| error.to_string())?;
        self.position = page.end;
        let now = Timestamp::now();
        Ok((page.entries.into_iter().map(|entry| to_request(entry, now)).collect(), page.missed))
    }
}

fn to_request(entry: LogEntry, now: Timestamp) -> LoggedRequest {
    let name = entry.host.split(':').next().unwrap_or_default();
    LoggedRequest {
        time: Timestamp(now.0.saturating_sub(entry.age_us.saturating_mul(1000))),
        duration: Duration::from_micros(entry.duration_us),
        client: entry.client,
        method: entry.method,
        host: name.trim_end_matches('.').to_ascii_lowercase(),
        path: entry.path,
        status: entry.status,
        service: entry.service,
    }
}
