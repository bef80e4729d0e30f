//! The example `floating-address`: for how long visitors get no answer when its manager goes away.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::playground::Playground;
use harness::site::Site;
use harness::{Lab, LabOptions, Programs};

use crate::results::Results;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 100));
/// Each visitor has a thread, so one who waits does not delay the next.
const VISITOR_PERIOD: Duration = Duration::from_millis(25);
const PATIENCE: Duration = Duration::from_secs(5);

const SETUP: &str = r#"playground swarm; swarmctl node promote machine-2 machine-3; playground floating-address
swarmctl service create -q --name site --replicas 3 --init --route site,tls=off busybox:1.37 sh -c 'echo > index.html; exec httpd -f'
cd floating-address; ADDRESS=10.0.0.100 MANAGERS='10.0.0.1 10.0.0.3 10.0.0.4' swarmctl deploy
until curl -fs -H 'Host: site' http://10.0.0.100; do sleep 0.1; done"#;
const POWER_CUT: &str = r#"for node in machine-1 machine-2 machine-3; do ! ssh -n $node busybox ip address | grep -q ' 10.0.0.100/' || break; done
playground power-off $node; sleep 6; playground power-on $node
until [ "$(swarmctl service ls --format '{{.Replicas}}' | sort -u)" = 3/3 ]; do sleep 1; done; sleep 5"#;

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut playground = Playground::start(Lab::new(LabOptions::new(programs.clone()))?)?;
    type_in(&mut playground, SETUP)?;
    for (name, script, runs) in
        [("power_cut", POWER_CUT, 3), ("reboot_all", "swarmctl node reboot --all", 1)]
    {
        let outages =
            (0..runs).map(|_| outage(&mut playground, script)).collect::<Result<Vec<_>>>()?;
        let each = |figure: fn(&Outage) -> f64| Vec::from_iter(outages.iter().map(figure));
        results.add(&format!("address.{name}"), "s", each(|outage| outage.silence.as_secs_f64()));
        results.add(
            &format!("address.{name}.failed"),
            "requests",
            each(|outage| outage.failed as f64),
        );
    }
    Ok(())
}

fn type_in(playground: &mut Playground, script: &str) -> Result<()> {
    ensure!(
        playground.run_on_laptop(&format!("exec >&2; {script}"))?.success(),
        "{script} has failed"
    );
    Ok(())
}

struct Outage {
    /// The longest time without a successful response.
    silence: Duration,
    failed: usize,
}

fn outage(playground: &mut Playground, script: &str) -> Result<Outage> {
    let is_over = Arc::new(AtomicBool::new(false));
    let ended = Arc::clone(&is_over);
    let visitors = playground.lab().stay_outside(move || {
        let mut visits = vec![];
        while !ended.load(Ordering::Relaxed) {
            visits.push(std::thread::spawn(|| {
                let response = Site::http("site").send(ADDRESS, "GET /", &[], b"", PATIENCE);
                response.is_ok_and(|response| response.status == 200).then(Instant::now)
            }));
            std::thread::sleep(VISITOR_PERIOD);
        }
        Ok(Vec::from_iter(visits.into_iter().map(|visit| visit.join().ok().flatten())))
    });
    let typed = type_in(playground, script);
    is_over.store(true, Ordering::Relaxed);
    let visits = visitors.join().expect("the visitors do not panic")?;
    let mut answers = Vec::from_iter(visits.iter().flatten().copied());
    answers.sort_unstable();
    let silence = answers.array_windows().map(|[earlier, later]| *later - *earlier).max();
    typed.map(|()| Outage {
        silence: silence.unwrap_or(Duration::MAX),
        failed: visits.len() - answers.len(),
    })
}
