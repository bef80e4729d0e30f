//! Commands of a client that is far from its swarm, and whose manager fails.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::fleet::Fleet;

use crate::results::{Results, measure_seconds};

const ROUND_TRIP: Duration = Duration::from_millis(100);
const RUNS: usize = 5;
const CHUNKS_IN_FLIGHT_MAX: usize = 1024;
const COMPOSE_FILE: &str = "services: {app: {image: 'web:1', ports: ['8094:8080']}}";

/// The present delay in each direction, in microseconds.
static DELAY: AtomicU64 = AtomicU64::new(0);

/// Needs a swarm of three machines with the service `web`, whose first machine it disconnects.
pub(crate) fn measure(fleet: &Fleet, results: &mut Results) -> Result<()> {
    add_distant_host(fleet)?;
    fleet.swarmctl("context create far --host ssh://root@far")?;
    let file = fleet.dir().join("compose.yaml");
    std::fs::write(&file, COMPOSE_FILE)?;
    let deploy = format!("deploy -f {} app", file.display());
    fleet.swarmctl(&deploy)?;

    let login = || harness::run(fleet.command(&fleet.dir().join("ssh")).args(["root@far", "true"]));
    results.add("fleet.ssh_true", "round trips", vec![round_trips(login)?]);
    for (name, line) in
        [("node_ls", "node ls"), ("overview", "overview"), ("deploy", deploy.as_str())]
    {
        let count = round_trips(|| fleet.swarmctl(&format!("--context far {line}")))?;
        results.add(&format!("fleet.{name}"), "round trips", vec![count]);
    }
    // The image has no other program than its server, so this waits for the report of a failure.
    let exec = || Ok(fleet.finish("--context far exec web.1 /missing").errors);
    results.add("fleet.exec", "round trips", vec![round_trips(exec)?]);
    let complete = || {
        let mut swarmctl = fleet.command(&fleet.lab.programs().swarmctl);
        swarmctl.env("COMPLETE", "fish").env("SWARM_CONTEXT", "far");
        harness::run(swarmctl.args(["--", "swarmctl", "service", "rm", "w"]))
    };
    results.add("fleet.completion", "round trips", vec![round_trips(complete)?]);

    fleet.swarmctl("node promote n2 n3")?;
    fleet.lab.node(0).unplug()?;
    let seconds = measure_seconds(|| fleet.swarmctl("node ls"))?;
    results.add("fleet.lost_manager", "s", vec![seconds]);
    Ok(())
}

/// By how many round trips the delay prolongs the fastest of some runs.
fn round_trips(command: impl Fn() -> Result<String>) -> Result<f64> {
    let fastest = |round_trip: Duration| -> Result<f64> {
        DELAY.store(u64::try_from(round_trip.as_micros() / 2)?, Ordering::Relaxed);
        (0..RUNS).try_fold(f64::MAX, |least, _| Ok(least.min(measure_seconds(&command)?)))
    };
    Ok(((fastest(ROUND_TRIP)? - fastest(Duration::ZERO)?) / ROUND_TRIP.as_secs_f64()).round())
}

/// Lets `ssh far` reach the first machine through a proxy, which does not delay TCP's handshake.
fn add_distant_host(fleet: &Fleet) -> Result<()> {
    let [hub, _ipv6] = fleet.lab.outside_addresses();
    let listener = fleet.lab.outside(|| Ok(TcpListener::bind((hub, 0))?))?;
    let mut config = std::fs::File::options().append(true).open(fleet.dir().join("config"))?;
    writeln!(config, "Host far\nHostName {hub}\nPort {}", listener.local_addr()?.port())?;
    let server = SocketAddr::new(fleet.lab.node(0).address(), 22);
    // The proxy's threads end with the program.
    drop(fleet.lab.stay_outside(move || {
        for accepted in listener.incoming() {
            let client = accepted?;
            let upstream = TcpStream::connect(server)?;
            forward(client.try_clone()?, upstream.try_clone()?)?;
            forward(upstream, client)?;
        }
        Ok(())
    }));
    Ok(())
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
