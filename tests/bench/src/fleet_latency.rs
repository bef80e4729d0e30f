//! Commands of a client that is far from its swarm, and whose manager fails.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};

use anyhow::Result;
use harness::fleet::Fleet;

use crate::delay::{self, round_trips};
use crate::results::{Results, measure_seconds};

const COMPOSE_FILE: &str = "services: {app: {image: 'web:1', ports: ['8094:8080']}}";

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

/// Lets `ssh far` reach the first machine through a proxy, which does not delay TCP's handshake.
fn add_distant_host(fleet: &Fleet) -> Result<()> {
    let [hub, _ipv6] = fleet.lab.outside_addresses();
    let listener = fleet.lab.outside(|| Ok(TcpListener::bind((hub, 0))?))?;
    let mut config = std::fs::File::options().append(true).open(fleet.dir().join("config"))?;
    writeln!(config, "Host far\nHostName {hub}\nPort {}", listener.local_addr()?.port())?;
    let server = SocketAddr::new(fleet.lab.node(0).address(), 22);
    delay::relay(&fleet.lab, listener, server);
    Ok(())
}
