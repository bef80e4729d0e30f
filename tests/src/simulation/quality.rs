//! Latency and loss of simulated links, as programs see them through TCP.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Linux waits this much longer than a round trip before it retransmits a packet.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);

/// Longest delay of a packet. A longer one could make a keepalive ping time out, which closes the
/// connection. That is a broken link, not a lossy one, and tests choose it with a partition.
const DELAY_MAX: Duration = super::network::KEEPALIVE.checked_div(2).unwrap();

/// The latency and loss of all links. Clones share the settings.
#[derive(Clone)]
pub(super) struct Quality(Arc<Mutex<Settings>>);

struct Settings {
    round_trip: Duration,
    loss_percent: u64,
    /// State of the random number generator (MINSTD), so that runs are reproducible.
    random_state: u64,
}

impl Default for Quality {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Settings {
            round_trip: Duration::from_millis(2),
            loss_percent: 0,
            random_state: 1,
        })))
    }
}

impl Quality {
    pub(super) fn set(&self, round_trip: Duration, loss_percent: u64) {
        let mut settings = self.0.lock();
        settings.round_trip = round_trip;
        settings.loss_percent = loss_percent;
    }

    /// Time until a packet arrives. Each loss doubles the time until the next attempt.
    pub(super) fn delay(&self) -> Duration {
        let mut settings = self.0.lock();
        let mut delay = settings.round_trip / 2;
        let mut pause = settings.round_trip + RETRANSMISSION_MIN;
        loop {
            settings.random_state = settings.random_state * 48_271 % 0x7fff_ffff;
            let is_lost = settings.random_state % 100 < settings.loss_percent;
            if !is_lost || delay + pause >= DELAY_MAX {
                return delay;
            }
            delay += pause;
            pause *= 2;
        }
    }
}
