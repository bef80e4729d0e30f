//! A relay that delays TCP connections, and the round trips that a command needs through it.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::Lab;

use crate::results::measure_seconds;

/// 50 ms in each direction.
const ROUND_TRIP: Duration = Duration::from_millis(100);
const RUNS: usize = 3;
const CHUNKS_IN_FLIGHT_MAX: usize = 1024;

/// The present delay in each direction, in microseconds.
static DELAY: AtomicU64 = AtomicU64::new(0);

/// By how many round trips the delay prolongs the fastest of some runs.
pub(crate) fn round_trips<T>(command: impl Fn() -> Result<T>) -> Result<f64> {
    let fastest = |round_trip: Duration| -> Result<f64> {
        DELAY.store(u64::try_from(round_trip.as_micros() / 2)?, Ordering::Relaxed);
        (0..RUNS).try_fold(f64::MAX, |least, _| Ok(least.min(measure_seconds(&command)?)))
    };
    Ok(((fastest(ROUND_TRIP)? - fastest(Duration::ZERO)?) / ROUND_TRIP.as_secs_f64()).round())
}

/// Forwards the connections of a listener in the hub, but does not delay TCP's handshake. Its
/// threads end with the program.
pub(crate) fn relay(lab: &Lab, listener: TcpListener, server: SocketAddr) {
    drop(lab.stay_outside(move || {
        for accepted in listener.incoming() {
            let client = accepted?;
            let upstream = TcpStream::connect(server)?;
            forward(client.try_clone()?, upstream.try_clone()?)?;
            forward(upstream, client)?;
        }
        Ok(())
    }));
}

fn forward(mut from: TcpStream, mut to: TcpStream) -> Result<()> {
    to.set_nodelay(true)?;
    let (sender, receiver) = mpsc::sync_channel(CHUNKS_IN_FLIGHT_MAX);
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let due = Instant::now() + Duration::from_micros(DELAY.load(Ordering::Relaxed));
            if sender.send((due, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    std::thread::spawn(move || {
        for (due, chunk) in receiver {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Write));
    });
    Ok(())
}
