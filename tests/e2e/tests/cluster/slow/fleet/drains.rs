//! A script drains and reboots all nodes of a set, and is killed at random moments.

use std::time::{Duration, Instant};

use harness::fleet::Fleet;
use harness::image::write_example_image;
use harness::{Random, wait_until};

use super::{form_swarm, machines};

const SEED: u64 = 130;
/// One machine is free, so that each drain has a target without a member.
const MACHINES: usize = 4;
/// A member is only healthy some seconds after its start.
const STACK: &str = "services:
  db:
    image: web:1
    volumes: ['data:/data']
    healthcheck: {test: [CMD, /bin/web, check], interval: 3s, start_interval: 3s}
    deploy: {replicas: 3, update_config: {monitor: 1ms}}
volumes:
  data: {name: 'data-{{.Task.Slot}}'}
";

struct Script {
    fleet: Fleet,
    random: Random,
    rebooted: Vec<usize>,
}

impl Script {
    /// Serves the reboots, and checks the majority, both on the machines and as the managers see it.
    fn observe(&mut self) -> anyhow::Result<()> {
        self.rebooted.extend(self.fleet.serve_reboots()?);
        let nodes = self.fleet.lab.nodes().iter();
        let running = nodes.filter(|node| !node.pids_of("web").unwrap().is_empty()).count();
        assert!(running >= 2, "only {running} machines run a member");
        // The only manager reboots too.
        if let Ok(replicas) = self.fleet.swarmctl("service ls --format {{.Replicas}}") {
            assert!(["2/3", "3/3"].contains(&replicas.trim()), "{replicas}");
        }
        Ok(())
    }

    fn field(&self, name: &str, field: &str) -> String {
        let line = format!("node inspect --format {{{{.{field}}}}} {name}");
        self.fleet.swarmctl(&line).unwrap_or_default().trim().to_owned()
    }

    /// Starts a command, and kills it some time after the managers have stored its request.
    fn interrupt(&mut self, line: &str, name: &str, is_stored: impl Fn(&Self) -> bool) {
        let delay = Duration::from_millis(self.random.below(3000) as u64);
        let (mut client, output) = self.fleet.spawn(line).unwrap();
        let mut stored_at = None;
        wait_until(line, || {
            self.observe()?;
            let status = client.try_wait()?;
            let printed = std::fs::read_to_string(&output)?;
            assert!(status.is_none_or(|status| status.success()), "{printed}");
            if stored_at.is_none() && is_stored(self) {
                stored_at = Some(Instant::now());
            }
            Ok(stored_at.is_some_and(|at| at.elapsed() >= delay))
        });
        client.kill().unwrap();
        client.wait().unwrap();
        println!("`{line}` is killed in the phase {}", self.field(name, "Drain.Phase"));
    }

    fn wait_for(&mut self, name: &str, field: &str, value: &str) {
        wait_until(&format!("{field} of {name} to be {value}"), || {
            self.observe()?;
            Ok(self.field(name, field) == value)
        });
    }
}

#[test]
fn set_keeps_its_majority_while_a_killed_script_drains_and_reboots_all_nodes() {
    let Some(fleet) = machines(MACHINES) else { return };
    form_swarm(&fleet, "");
    let [image, file] = ["web.tar", "compose.yaml"].map(|name| fleet.dir().join(name));
    write_example_image(&fleet.lab.programs().web, "1", &image).unwrap();
    std::fs::write(&file, STACK).unwrap();
    fleet.swarmctl(&format!("image load {}", image.display())).unwrap();
    fleet.swarmctl(&format!("deploy --yes -f {} set", file.display())).unwrap();
    let mut script = Script { fleet, random: Random::new(SEED), rebooted: vec![] };
    let names = Vec::from_iter((1..=MACHINES).map(|number| format!("n{number}")));

    // Each command begins while the member of the one before may still be starting.
    for name in &names {
        let drain = format!("node update --availability drain --move-volumes --wait {name}");
        script.interrupt(&drain, name, |script| script.field(name, "Drain.MovesVolumes") == "true");
        script.wait_for(name, "Spec.Availability", "drain");
        script.fleet.swarmctl(&format!("node update --availability active {name}")).unwrap();
    }
    for (index, name) in names.iter().enumerate() {
        let reboot = format!("node reboot {name}");
        script.interrupt(&reboot, name, |script| script.field(name, "Drain.BootID").contains('-'));
        wait_until("the reboot", || script.observe().map(|()| script.rebooted.contains(&index)));
        script.wait_for(name, "Spec.Availability", "active");
    }
    script.wait_for(&names[MACHINES - 1], "Drain.Phase", "done");
    assert_eq!(script.rebooted, Vec::from_iter(0..MACHINES));
    let states = script.fleet.swarmctl("node ls --format {{.Status}},{{.Availability}}").unwrap();
    assert_eq!(states, "Ready,Active\n".repeat(MACHINES));
    wait_until("all members", || {
        Ok(script.fleet.swarmctl("service ls --format {{.Replicas}}")? == "3/3\n")
    });
}
