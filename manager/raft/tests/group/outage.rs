//! An unreachable member causes few connection attempts and few log lines on the leader.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;

use super::harness::{Group, KilledNode, POLL_PERIOD, TIMEOUT, listen_again};

const OUTAGE_DURATION: Duration = Duration::from_secs(2);
/// Most connection attempts (*dials*) in an outage: 20 for the heartbeats (one in 100 ms), about 4
/// for the entries (one in 500 ms at the end of the backoff), and a margin.
const DIALS_MAX: usize = 40;
/// Most log lines in an outage: one warning about heartbeats and one about entries.
const LINES_MAX: usize = 2;

/// Behavior of the unreachable member's address.
#[derive(Clone, Copy, Debug)]
enum Outage {
    /// Connections are refused: the machine is up, the daemon is stopped or locked.
    Refused,
    /// Connections are accepted, but there is no response.
    Silent,
    /// Connections are closed immediately, as after a rejected certificate.
    Closed,
}

#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl CapturedLog {
    fn take(&self) -> Vec<String> {
        let bytes = std::mem::take(&mut *self.0.lock());
        let text = String::from_utf8(bytes).unwrap();
        text.lines().map(ToOwned::to_owned).collect()
    }
}

impl Write for CapturedLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Accepts connections. A silent outage keeps them open, and any other closes them at once.
async fn accept_without_answer(listener: TcpListener, outage: Outage) {
    let mut held = Vec::new();
    while let Ok((stream, _)) = listener.accept().await {
        if let Outage::Silent = outage {
            held.push(stream);
        }
    }
}

/// The group runs on one thread, because the subscriber that captures the log is thread-local.
#[test]
fn leader_limits_calls_to_unreachable_member() {
    let lines = CapturedLog::default();
    // The daemon also hides the warnings of openraft with this directive.
    let levels: Targets = format!("{},info", swarm_raft::LOG_DIRECTIVE).parse().unwrap();
    let writer = lines.clone();
    let output =
        tracing_subscriber::fmt::layer().with_ansi(false).with_writer(move || writer.clone());
    let log = tracing_subscriber::registry().with(levels).with(output);
    let _guard = tracing::subscriber::set_default(log);
    for outage in [Outage::Refused, Outage::Silent, Outage::Closed] {
        // The end of the runtime ends the group, so that its members do not log in the next round.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(check_outage(outage, &lines));
    }
}

async fn check_outage(outage: Outage, lines: &CapturedLog) {
    let mut group = Group::new(3).await;
    lines.take();
    let KilledNode { addr, net, .. } = group.take_follower().await.kill().await;
    // `kill` partitions the address, but connections must reach the socket below.
    net.heal(addr);
    let mut server = JoinSet::new();
    if !matches!(outage, Outage::Refused) {
        server.spawn(accept_without_answer(listen_again(addr), outage));
    }
    // The leader must have an entry to send, besides its heartbeats.
    group.nodes[0].propose("one is away").await;
    // Only the lines from now on count towards the limit.
    let mut all_lines = lines.take();
    let dials_before = net.dials();
    tokio::time::sleep(OUTAGE_DURATION).await;
    let dials = net.dials() - dials_before;
    let logged = lines.take();
    assert!(dials <= DIALS_MAX, "{outage:?}: {dials} connections");
    assert!(logged.len() <= LINES_MAX, "{outage:?}: {logged:#?}");
    all_lines.extend(logged);
    let warning = async {
        while !all_lines.iter().any(|line| line.contains("is unreachable")) {
            tokio::time::sleep(POLL_PERIOD).await;
            all_lines.extend(lines.take());
        }
    };
    let has_warning = tokio::time::timeout(TIMEOUT, warning).await.is_ok();
    assert!(has_warning, "{outage:?}: {all_lines:#?}");
}
