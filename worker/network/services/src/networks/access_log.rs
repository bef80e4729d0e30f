//! Reads the access log of this node's proxy.

use std::time::Duration;

use proxy_client::{LogEntry, LogPosition, Proxy};
use types::Timestamp;
use types::route::LoggedRequest;

use super::Networks;

const _: () = assert!(proxy_client::notable::SLOW.as_nanos() == LoggedRequest::SLOW.as_nanos());

/// The position of one reader in the access log.
pub struct AccessLog {
    proxy: Proxy,
    /// `None` before the first read.
    position: Option<LogPosition>,
}

impl Networks {
    /// A reader that begins with the oldest request that is kept. `None` if the node cannot have a
    /// proxy.
    pub fn access_log(&self) -> Option<AccessLog> {
        Some(AccessLog { proxy: self.routes()?.proxy.clone(), position: None })
    }
}

impl AccessLog {
    /// The requests since the last call, and the number of those that are no longer kept.
    pub async fn read(&mut self) -> Result<(Vec<LoggedRequest>, u64), String> {
        let result = match self.position {
            Some(position) => self.proxy.read_log(position).await,
            None => self.proxy.read_whole_log().await,
        };
        let page = result.map_err(|error| error.to_string())?;
        self.position = Some(page.end);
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
        task: Some(entry.task).filter(|name| !name.is_empty()),
    }
}
