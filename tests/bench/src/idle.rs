//! Processor time of all processes of three idle managers and three workers, and its *floor*: that
//! of threads that only send and answer as many packets, without any protocol.

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{Lab, LabOptions, Node, Programs};
use rustix::time::{ClockId, clock_gettime};

use crate::memory::{MEASURING_TIME, SETTLING_TIME};
use crate::results::Results;

const NODES: usize = 6;
const PORT: u16 = 7946;
const PACKET: [u8; 100] = [0; 100];

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = crate::swarm(programs, crate::SwarmSize { managers: 3, workers: 3 })?;
    results.add("cpu.idle_swarm", "ms_per_s", vec![ms_per_second(&lab)?]);
    drop(lab);
    results.add("cpu.idle_swarm.floor", "ms_per_s", vec![floor(programs)?]);
    Ok(())
}

fn floor(programs: &Programs) -> Result<f64> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    for _ in 0..NODES {
        lab.add_node()?;
    }
    // Each timer has its node, its period in milliseconds, and the nodes that answer it.
    let gossip = (0..NODES).map(|node| (node, 200, vec![(node + 1) % NODES]));
    let sessions = (0..NODES).map(|node| (node, 1000, vec![0]));
    let raft = (0, 100, vec![1, 2]);
    let end = Instant::now() + MEASURING_TIME;
    let lab = &lab;
    let used = std::thread::scope(|scope| {
        let mut threads = vec![];
        for node in lab.nodes() {
            let socket = node.net().inside(|| Ok(UdpSocket::bind((node.address(), PORT))?))?;
            socket.set_read_timeout(Some(Duration::from_secs(1)))?;
            threads.push(scope.spawn(move || {
                time_until(end, || {
                    let Ok((_, from)) = socket.recv_from(&mut { PACKET }) else { return Ok(()) };
                    Ok(socket.send_to(&PACKET, from).map(drop)?)
                })
            }));
        }
        for (from, period_ms, receivers) in gossip.chain(sessions).chain([raft]) {
            let node = lab.node(from);
            let socket = node.net().inside(|| Ok(UdpSocket::bind((node.address(), 0))?))?;
            socket.set_read_timeout(Some(Duration::from_secs(1)))?;
            // Real nodes do not tick together, which would save wake-ups of the processor.
            std::thread::sleep(Duration::from_millis(13));
            threads.push(scope.spawn(move || {
                time_until(end, || {
                    for to in &receivers {
                        socket.send_to(&PACKET, (lab.node(*to).address(), PORT))?;
                    }
                    for _ in &receivers {
                        drop(socket.recv(&mut { PACKET })); // The last answer can be missing.
                    }
                    std::thread::sleep(Duration::from_millis(period_ms));
                    Ok(())
                })
            }));
        }
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum::<Result<Duration>>()
    })?;
    Ok(used.div_duration_f64(MEASURING_TIME) * 1e3)
}

/// Repeats a step, and returns the processor time of this thread.
fn time_until(end: Instant, step: impl Fn() -> Result<()>) -> Result<Duration> {
    while Instant::now() < end {
        step()?;
    }
    Ok(clock_gettime(ClockId::ThreadCPUTime).try_into()?)
}

/// Milliseconds of processor time that all nodes together use per second, once they have settled.
pub(crate) fn ms_per_second(lab: &Lab) -> Result<f64> {
    let used = || -> Result<Duration> { lab.nodes().iter().map(Node::cpu_time).sum() };
    std::thread::sleep(SETTLING_TIME);
    let before = used()?;
    let start = Instant::now();
    std::thread::sleep(MEASURING_TIME);
    let time = used()?.saturating_sub(before);
    Ok(time.div_duration_f64(start.elapsed()) * 1e3)
}
