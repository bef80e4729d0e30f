//! The connection to one proxy process, and the state that was last sent to it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use fd_socket::{Channel, DetachedProgram, PeerProcess};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::client::{Desired, WAIT_MAX};
use crate::kept_log::KeptLog;
use crate::message::{
    self, LARGE_BYTES_MAX, Listeners, LostNodes, Request, Response, WARNING_CHARS_MAX, WARNINGS_MAX,
};
use crate::ports::Ports;
use crate::{Keys, LOGGED_REQUESTS_MAX, LogPage, LogPosition, Status, Table};

/// Limit for a response without keys. It has room for the counters of 50,000 routes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Process {
    channel: Channel,
    peer: PeerProcess,
    /// Checksum of its program; empty before its first response.
    pub(crate) release: String,
    sent: Desired,
    /// The ports that were last sent to it, each with whether it is for TLS.
    listeners: Option<Vec<(u32, bool)>>,
    /// Its warnings that are not logged yet, at most [`WARNINGS_MAX`].
    warnings: Vec<String>,
    /// Receives its failed and slow requests.
    kept: Arc<KeptLog>,
}

impl Process {
    /// Connects to the process that listens on `socket`, if there is one.
    pub(crate) fn find(socket: &Path, kept: &Arc<KeptLog>) -> io::Result<Option<Self>> {
        let stream = match fd_socket::connect(socket) {
            Err(error) if fd_socket::is_not_listening(&error) => return Ok(None),
            result => UnixStream::from_std(result?)?,
        };
        Ok(Some(Self {
            peer: PeerProcess::of(&stream),
            channel: Channel::new(stream),
            release: String::new(),
            sent: Desired::default(),
            listeners: None,
            warnings: Vec::new(),
            kept: Arc::clone(kept),
        }))
    }

    /// Starts a process that listens on `socket`. Its greeting reports whether it could start.
    pub(crate) async fn start(
        program: Arc<DetachedProgram>,
        socket: &Path,
        kept: &Arc<KeptLog>,
    ) -> io::Result<Self> {
        let path = socket.to_owned();
        let stdin = tokio::task::spawn_blocking(move || program.start(&path, &[])).await??;
        let mut channel = Channel::new(UnixStream::from_std(stdin)?);
        let receiving = message::receive::<Response>(&mut channel, RESPONSE_BYTES_MAX);
        let (greeting, _) = PeerProcess::default().unless_hung(receiving).await?;
        if !greeting.failure.is_empty() {
            return Err(io::Error::other(printable(&greeting.failure)));
        }
        Self::find(socket, kept)?.ok_or_else(|| io::Error::other("it exited immediately"))
    }

    /// Fetches the listening sockets and the keys that an earlier daemon gave it.
    pub(crate) async fn adopt(&mut self, ports: &mut Ports) -> io::Result<Option<Arc<Keys>>> {
        let request = Request { wants_handover: true, ..Request::default() };
        let (response, listeners) = self.request(request, &[]).await?;
        ports.adopt(listeners);
        self.sent.keys = response.keys.filter(|keys| *keys != Keys::default()).map(Arc::new);
        Ok(self.sent.keys.clone())
    }

    /// Sends what has changed. Returns the status if a caller has asked for it.
    pub(crate) async fn configure(&mut self, desired: &Desired) -> io::Result<Option<Status>> {
        let previous = std::mem::replace(&mut self.sent, desired.clone());
        let is_first = previous.table.is_none();
        let wants_status = desired.status_call_number != previous.status_call_number;
        let sends_nodes = is_first || desired.unreachable_nodes != previous.unreachable_nodes;
        let request = Request {
            table: changed(&desired.table, &previous.table).cloned(),
            keys: changed(&desired.keys, &previous.keys)
                .map(|keys| keys.without_known_pems(&previous.keys.unwrap_or_default())),
            lost: sends_nodes.then(|| LostNodes { nodes: desired.unreachable_nodes.to_vec() }),
            wants_status,
            ..Request::default()
        };
        let (response, _) = self.request(request, &[]).await?;
        Ok(if wants_status { response.status } else { None })
    }

    /// Sends the listening sockets, unless the process already has them.
    pub(crate) async fn listen(&mut self, ports: &Ports, table: &Table) -> io::Result<()> {
        let wanted: Vec<_> =
            ports.sockets.keys().map(|&port| (port, port == table.https_port)).collect();
        if self.listeners.as_ref() != Some(&wanted) {
            let is_tls = wanted.iter().map(|&(_, is_tls)| is_tls).collect();
            let request = Request { listeners: Some(Listeners { is_tls }), ..Request::default() };
            let sockets: Vec<_> = ports.sockets.values().map(AsFd::as_fd).collect();
            self.request(request, &sockets).await?;
            self.listeners = Some(wanted);
        }
        Ok(())
    }

    /// `None` if the response has no valid page.
    pub(crate) async fn read_log(&mut self, after: LogPosition) -> io::Result<Option<LogPage>> {
        let request = Request { log_after: Some(after), ..Request::default() };
        let (response, _) = self.request(request, &[]).await?;
        Ok(response.log.filter(|page| page.entries.len() <= LOGGED_REQUESTS_MAX))
    }

    /// Makes the process stop accepting, and exit after its last connection.
    pub(crate) async fn retire(&mut self) -> io::Result<()> {
        let request = Request { retires: true, ..Request::default() };
        self.request(request, &[]).await.map(drop)
    }

    /// Kills the process and waits until its ports are free. If that is not permitted, retires it.
    pub(crate) async fn end(mut self) {
        if !self.peer.kill().await {
            // Errors are ignored: there is no further way to end the process.
            let _ = timeout(WAIT_MAX, self.retire()).await;
        }
    }

    /// Waits until the process ends, or sends a message without a request. Cancel safe.
    pub(crate) async fn wait_for_failure(&mut self) {
        let _ = self.channel.receive().await;
    }

    pub(crate) fn log_warnings(&mut self) {
        for warning in self.warnings.drain(..) {
            tracing::warn!(%warning, "proxy process reported a problem");
        }
    }

    async fn request(
        &mut self,
        request: Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<(Response, Vec<OwnedFd>)> {
        let bytes_max = if request.wants_handover { LARGE_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        let exchange = async {
            message::send(&mut self.channel, &request, descriptors).await?;
            message::receive::<Response>(&mut self.channel, bytes_max).await
        };
        let (mut response, received) = self.peer.unless_hung(exchange).await?;
        self.kept.add(std::mem::take(&mut response.notable));
        let warnings = response.warnings.iter().take(WARNINGS_MAX - self.warnings.len());
        self.warnings.extend(warnings.map(|text| printable(text)));
        self.release = printable(&response.release);
        Ok((response, received))
    }
}

/// Returns `new` unless it is the same allocation as `old`.
fn changed<'a, T>(new: &'a Option<Arc<T>>, old: &Option<Arc<T>>) -> Option<&'a T> {
    new.as_deref().filter(|&new| !old.as_deref().is_some_and(|old| std::ptr::eq(new, old)))
}

/// Escapes any text from the untrusted process, and shortens it to the length of a warning.
fn printable(text: &str) -> String {
    text.escape_debug().take(WARNING_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_the_process_is_escaped_and_cut() {
        assert_eq!(printable("a\n\x1b[0m"), r"a\n\u{1b}[0m");
        assert_eq!(printable(&"x".repeat(9999)).len(), WARNING_CHARS_MAX);
    }
}
