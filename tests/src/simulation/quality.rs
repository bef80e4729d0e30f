//! Latency and loss of simulated links, as programs see them through TCP.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Linux waits this much longer than a round trip before it retransmits a packet.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);

/// Longest delay of a packet: half the timeout of a keepalive ping, which needs a packet each way.
/// A ping that times out closes the connection. Tests choose such a broken link with a partition.
const DELAY_MAX: Duration = super::network::KEEPALIVE.checked_div(2).unwrap();

const MINSTD_MULTIPLIER: u64 = 48_271;
const MINSTD_MODULUS: u64 = 0x7fff_ffff;

/// The latency and loss of all links. Clones share the settings.
#[derive(Clone)]
pub(super) struct LinkQuality(Arc<Mutex<Settings>>);

struct Settings {
    round_trip: Duration,
    loss_percent: u64,
    /// State of the random number generator (MINSTD), so that runs are reproducible.
    random_state: u64,
}

impl Default for LinkQuality {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Settings {
            round_trip: Duration::from_millis(2),
            loss_percent: 0,
            random_state: 1,
        })))
    }
}

impl LinkQuality {
    pub(super) fn set(&self, round_trip: Duration, loss_percent: u64) {
        let mut settings = self.0.lock();
        settings.round_trip = round_trip;
        settings.loss_percent = loss_percent;
    }

    /// Time until a packet arrives. Each loss doubles the time until the next attempt.
    pub(super) fn delay(&self) -> Duration {
        let mut settings = self.0.lock();
        let mut delay = settings.round_trip / 2;
        let mut retransmission_timeout = settings.round_trip + RETRANSMISSION_MIN;
        loop {
            settings.random_state = settings.random_state * MINSTD_MULTIPLIER % MINSTD_MODULUS;
            let is_lost = settings.random_state % 100 < settings.loss_percent;
            if !is_lost || delay + retransmission_timeout >= DELAY_MAX {
                return delay;
            }
            delay += retransmission_timeout;
            retransmission_timeout *= 2;
        }
    }
}
