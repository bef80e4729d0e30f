//! An unreachable member causes few connection attempts and few log lines on the leader.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;

use super::harness::Group;

/// Duration of each outage.
const OUTAGE_DURATION: Duration = Duration::from_secs(2);
/// Most connection attempts in an outage: one per heartbeat (100 ms), one per retry of the entries
/// (500 ms at the end of the backoff), and a margin.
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

/// Log lines in memory.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Lines {
    fn take(&self) -> Vec<String> {
        let text = std::mem::take(&mut *self.0.lock());
        let text = String::from_utf8(text).unwrap();
        text.lines().map(ToOwned::to_owned).collect()
    }
}

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Lines {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

/// Accepts connections, and keeps them open for a silent outage. Otherwise they are dropped.
async fn serve(listener: TcpListener, outage: Outage) {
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
    let lines = Lines::default();
    let levels: Targets = format!("{},info", swarm_raft::LOG_DIRECTIVE).parse().unwrap();
    let output = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(lines.clone());
    let log = tracing_subscriber::registry().with(levels).with(output);
    let _guard = tracing::subscriber::set_default(log);
    for outage in [Outage::Refused, Outage::Silent, Outage::Closed] {
        // The end of the runtime ends the group, so that its members do not log in the next round.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut group = Group::new(3).await;
            let leader = group.wait_for_leader().await;
            let (_, addr, net) = group.nodes.remove((leader + 1) % 3).kill().await;
            // `kill` partitions the address, but connections must reach the socket below.
            net.heal(addr);
            let mut servers = JoinSet::new();
            if !matches!(outage, Outage::Refused) {
                let socket = TcpSocket::new_v4().unwrap();
                socket.set_reuseaddr(true).unwrap();
                socket.bind(addr).unwrap();
                servers.spawn(serve(socket.listen(64).unwrap(), outage));
            }
            group.nodes[0].propose("one is away").await;
            // Only the lines from now on count.
            lines.take();
            let dials_before = net.dials();
            tokio::time::sleep(OUTAGE_DURATION).await;
            let dials = net.dials() - dials_before;
            let logged = lines.take();
            assert!(dials <= DIALS_MAX, "{outage:?}: {dials} connections");
            assert!(logged.len() <= LINES_MAX, "{outage:?}: {logged:#?}");
            let has_warning = logged.iter().any(|line| line.contains("is unreachable"));
            assert!(has_warning, "{outage:?}: {logged:#?}");
        });
    }
}
