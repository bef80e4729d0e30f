//! Random network partitions while services change. After each partition, every node must match the
//! store, every endpoint must be reachable, and DNS must be correct.
//!
//! `SWARM_TEST_ROUNDS` is the number of partitions, and `SWARM_TEST_SEED` (default 1) selects them.
//! `SWARM_TEST_MINUTES` limits the test by time instead of rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::demo::{MANAGERS, WORKERS};
use harness::image::WEB_PORT;
use harness::{Lab, Probe, Random, Signal, finish, number_from_env, short_or_long, wait_for};
use serde_json::Value;

const NODES: usize = MANAGERS + WORKERS;
/// Number of partitions in a long run, and the limit for a short run without an accepted change.
const ROUNDS: usize = 12;
/// Timeout of a command during a partition.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(700);
/// A partition lasts 100 ms plus up to this long: usually, and if it outlasts failure detection.
const SHORT_CUT_MS: usize = 400;
const LONG_CUT_MS: usize = 2500;
/// The networks and their subnets.
const NETWORKS: [(&str, &str); 2] = [("front", "10.80.0.0/24"), ("back", "10.81.0.0/24")];
const TEMPORARY_SERVICES_MAX: usize = 3;

/// Directions `(from, to)` between nodes in which packets are dropped.
type Cuts = BTreeSet<(usize, usize)>;

mod slow {
    use super::*;

    #[test]
    fn cluster_converges_after_every_partition() {
        let Some(lab) = harness::swarm(MANAGERS, WORKERS) else { return };
        let seed = number_from_env("SWARM_TEST_SEED").unwrap_or(1);
        let rounds = number_from_env("SWARM_TEST_ROUNDS").unwrap_or(short_or_long(2, ROUNDS));
        let minutes: Option<u64> = number_from_env("SWARM_TEST_MINUTES");
        create_permanent_services(&lab);
        let mut random = Random::new(seed);
        let splits = splits();
        let start = Instant::now();
        let is_over = |round, changes| match minutes {
            Some(minutes) => start.elapsed() > Duration::from_secs(60 * minutes),
            // On a busy machine, all changes of a few rounds can time out.
            None => round >= rounds && (changes > 0 || round >= ROUNDS),
        };
        wait_converged(&lab).unwrap();
        let mut changes = 0;
        let mut round = 0;
        while !is_over(round, changes) {
            let (description, cuts) = random_partition(&mut random, &splits);
            for node in lab.nodes() {
                node.remark(&format!("round {round}: {description}")).unwrap();
            }
            let cut_at = Instant::now();
            let accepted = partition_and_change(&lab, &mut random, &cuts);
            changes += accepted;
            let mended_at = Instant::now();
            wait_converged(&lab).unwrap_or_else(|error| {
                panic!(
                    "round {round}, seed {seed}, {description} for {:?}: {error:#}",
                    mended_at - cut_at
                )
            });
            println!(
                "round {round}: {description}: {accepted} changes, partitioned for {:?}, converged after {:?}",
                mended_at - cut_at,
                mended_at.elapsed()
            );
            round += 1;
        }
        println!("{round} rounds in {:?}, {changes} changes of services", start.elapsed());
        assert!(changes > 0, "no change was accepted");
    }
}

/// All ways to split the nodes into two or more groups, as the group number of each node.
fn splits() -> Vec<[usize; NODES]> {
    // Each further node joins one of the existing groups, or starts a new one.
    let mut groupings = vec![vec![0]];
    for _ in 1..NODES {
        let with_next_node = groupings.into_iter().flat_map(|groups| {
            let new_group = groups.iter().max().unwrap_or(&0) + 1;
            (0..=new_group).map(move |group| [&groups[..], &[group]].concat())
        });
        groupings = with_next_node.collect();
    }
    let real_splits = groupings.into_iter().filter(|groups| groups.iter().any(|group| *group > 0));
    real_splits.map(|groups| groups.try_into().unwrap()).collect()
}

#[test]
fn all_partitions_are_tested() {
    let all = splits();
    let different: BTreeSet<_> = all.iter().collect();
    // Five nodes can be grouped in 52 ways (the Bell number), one of which is not a split.
    assert_eq!((all.len(), different.len()), (51, 51));
}

fn one_in(random: &mut Random, cases: usize) -> bool {
    random.below(cases) == 0
}

/// Describes and selects the connections to cut: a split into groups, or random directions.
fn random_partition(random: &mut Random, splits: &[[usize; NODES]]) -> (String, Cuts) {
    let links = (0..NODES)
        .flat_map(|from| (0..NODES).map(move |to| (from, to)))
        .filter(|(from, to)| from != to);
    if !one_in(random, 4) {
        let groups = splits[random.below(splits.len())];
        let cuts = links.filter(|(from, to)| groups[*from] != groups[*to]).collect();
        return (format!("split {groups:?}"), cuts);
    }
    let cuts: Cuts = links.filter(|_| one_in(random, 3)).collect();
    (format!("one-way {cuts:?}"), cuts)
}

/// Creates permanent services: one on every node, one on both networks, one without a virtual IP.
fn create_permanent_services(lab: &Lab) {
    let manager = lab.node(0);
    // With faster failure detection, short partitions also move tasks.
    manager.run("update --dispatcher-heartbeat 500ms --disconnect-grace 1500ms");
    for (name, subnet) in NETWORKS {
        manager.run(&format!("network create -d overlay --subnet {subnet} {name}"));
    }
    let create =
        |flags| manager.run(&format!("service create -d --restart-delay 0s {flags} web:1"));
    create("--name global --mode global --network front");
    create("--name two-networks --replicas 2 --network front --network back");
    create("--name round-robin --replicas 3 --network back --endpoint-mode dnsrr");
}

/// Cuts connections, changes services on any side, and restores the connections. Sometimes kills a
/// daemon. Returns the number of accepted changes.
fn partition_and_change(lab: &Lab, random: &mut Random, cuts: &Cuts) -> usize {
    let longest = if one_in(random, 6) { LONG_CUT_MS } else { SHORT_CUT_MS };
    let duration = Duration::from_millis(100 + random.below(longest) as u64);
    let victim = one_in(random, 5).then(|| lab.node(random.below(NODES)));
    // The threads get their own generators, so that their timing cannot affect later rounds.
    let seed = random.below(usize::MAX) as u64;
    for (from, to) in cuts {
        lab.cut(*from, *to).unwrap();
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // Each manager gets a thread, because a manager without a quorum blocks its client.
        let writers: Vec<_> = (0..MANAGERS)
            .map(|manager| {
                let mut random = Random::new(seed ^ manager as u64);
                let is_over = &is_over;
                scope.spawn(move || {
                    let mut accepted = 0;
                    while !is_over.load(Ordering::Relaxed) {
                        accepted += usize::from(change_something(lab, manager, &mut random));
                    }
                    accepted
                })
            })
            .collect();
        if let Some(victim) = victim {
            victim.stop_daemon(Signal::KILL).unwrap();
        }
        // The duration of the partition, not a wait for a condition.
        std::thread::sleep(duration);
        if let Some(victim) = victim {
            victim.start_daemon().unwrap();
        }
        for (from, to) in cuts {
            lab.mend(*from, *to).unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        writers.into_iter().map(|thread| thread.join().unwrap()).sum()
    })
}

/// Changes a temporary service. The change may be rejected or time out, and a change that timed out
/// may still be committed. Returns whether it was accepted.
fn change_something(lab: &Lab, manager: usize, random: &mut Random) -> bool {
    let name = format!("temporary{}", random.below(TEMPORARY_SERVICES_MAX));
    let (network, _) = NETWORKS[random.below(NETWORKS.len())];
    let replicas = 1 + random.below(3);
    let line = match random.below(5) {
        0 | 1 => format!(
            "service create -d --name {name} --replicas {replicas} --restart-delay 0s \
             --update-delay 0s --update-monitor 0s --network {network} web:1"
        ),
        2 => format!("service scale -d {name}={}", random.below(4)),
        3 => format!("service update -d --env-add TURN={} {name}", random.below(1000)),
        _ => format!("service rm {name}"),
    };
    let mut command = lab.node(manager).ctl_command(&harness::words(&line));
    command.stdout(Stdio::null()).stderr(Stdio::null());
    finish(command.spawn().unwrap(), COMMAND_TIMEOUT)
}

/// Waits until the whole cluster has recovered.
fn wait_converged(lab: &Lab) -> Result<()> {
    wait_for("all nodes to be ready", || {
        let nodes = lab.node(0).ctl(&["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
        let ready = nodes.lines().filter(|line| line.ends_with(" Ready")).count();
        Ok(if ready == NODES { Ok(()) } else { Err(nodes) })
    })?;
    wait_for("all services to have their replicas", || Ok(running_tasks(lab)?.map(drop)))?;
    let mut clean_checks = 0;
    // A stale record differs from the store. `verify` repairs it, so only one attempt shows it.
    let mut stale = Vec::new();
    wait_for("every node to match the endpoint table", || {
        let (nodes, is_success) = verify(lab)?;
        let is_stale = |node: &&Value| node["Details"]["Stale"] != Value::Array(vec![]);
        stale.extend(nodes.iter().filter(is_stale).map(ToString::to_string));
        clean_checks = if is_success { clean_checks + 1 } else { 0 };
        // Check twice, to verify that repairs are permanent.
        Ok(if clean_checks == 2 { Ok(()) } else { Err(format!("{nodes:?}")) })
    })?;
    ensure!(stale.is_empty(), "managers did not send updates: {stale:?}");
    wait_for("all tasks to reach each other", || {
        // A change that timed out may still be committed.
        let probes = match running_tasks(lab)? {
            Ok(probes) => probes,
            Err(list) => return Ok(Err(list)),
        };
        for (network, subnet) in NETWORKS {
            check_connections(lab, network, subnet, &probes)?;
        }
        Ok(Ok(()))
    })
}

/// The tasks of each service. The inner error is the listing that shows that tasks are missing;
/// `wait_for` then tries again.
fn running_tasks(lab: &Lab) -> Result<Result<BTreeMap<String, Vec<Probe>>, String>> {
    let list = lab.node(0).ctl(&["service", "ls", "--format", "{{.Name}} {{.Replicas}}"])?;
    let Some(counts) = list.lines().map(parse_converged_service).collect::<Option<Vec<_>>>() else {
        return Ok(Err(list));
    };
    let mut probes = BTreeMap::new();
    for (service, count) in counts {
        // A late change can have altered the number of tasks since the list was made.
        let tasks = match Probe::of_running(lab, 0, &service, count)? {
            Ok(tasks) => tasks,
            Err(list) => return Ok(Err(list)),
        };
        probes.insert(service, tasks);
    }
    Ok(Ok(probes))
}

/// Parses `NAME 3/3` or `NAME 3/3 (…)`. Returns `None` while tasks are missing.
fn parse_converged_service(line: &str) -> Option<(String, usize)> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let replicas = words.next()?;
    let (running, wanted) = replicas.split_once('/')?;
    (running == wanted).then_some((name.to_owned(), wanted.parse().ok()?))
}

/// Output of `network verify` per node, and whether the command succeeded.
fn verify(lab: &Lab) -> Result<(Vec<Value>, bool)> {
    let output = lab.node(0).ctl_command(&["network", "verify", "--format", "json"]).output()?;
    let lines = String::from_utf8_lossy(&output.stdout).into_owned();
    let nodes: Vec<Value> = lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(nodes.len() == NODES, "{errors}");
    Ok((nodes, output.status.success()))
}

/// A service on a network: its virtual IP, and its task addresses with hostnames.
struct ServiceTasks {
    name: String,
    vip: Option<IpAddr>,
    tasks: BTreeMap<IpAddr, String>,
}

/// Every task on a network resolves every service and connects to every address.
fn check_connections(
    lab: &Lab,
    network: &str,
    subnet: &str,
    probes: &BTreeMap<String, Vec<Probe>>,
) -> Result<()> {
    let id = lab.node(0).ctl(&["network", "inspect", "--format", "{{.Id}}", network])?;
    let mut services = Vec::new();
    for (name, tasks) in probes {
        let vip = virtual_ip(lab, name, id.trim())?;
        let mut hosts = BTreeMap::new();
        for task in tasks {
            if let Ok(address) = task.address_in(subnet) {
                hosts.insert(address, task.hostname());
            }
        }
        if vip.is_some() || !hosts.is_empty() {
            services.push(ServiceTasks { name: name.clone(), vip, tasks: hosts });
        }
    }
    for client in probes.values().flatten().filter(|probe| probe.address_in(subnet).is_ok()) {
        for service in &services {
            check_service(client, network, service).with_context(|| {
                format!("{} on {network} resolves {}", client.name, service.name)
            })?;
        }
    }
    Ok(())
}

fn check_service(client: &Probe, network: &str, service: &ServiceTasks) -> Result<()> {
    let all: Vec<IpAddr> = service.tasks.keys().copied().collect();
    // The name includes the network, because otherwise the first network that knows it answers.
    let name = format!("{}.{network}", service.name);
    let found = client.addresses_of(&format!("tasks.{name}"))?;
    ensure!(found == all, "tasks are {all:?}, DNS returns {found:?}");
    let expected = service.vip.map_or_else(|| all.clone(), |vip| vec![vip]);
    let found = client.addresses_of(&name)?;
    ensure!(found == expected, "it has {expected:?}, DNS returns {found:?}");
    for (address, host) in &service.tasks {
        let whoami = client.whoami(SocketAddr::new(*address, WEB_PORT))?;
        ensure!(&whoami["host"] == host, "{address} is {host}, {whoami:?} answers");
    }
    let Some(vip) = service.vip else { return Ok(()) };
    // One connection per task; load balancing selects the task.
    for _ in &service.tasks {
        let whoami = client.whoami(SocketAddr::new(vip, WEB_PORT))?;
        let is_task_of_service = service.tasks.values().any(|host| *host == whoami["host"]);
        ensure!(is_task_of_service, "{whoami:?} answers at {vip}");
    }
    Ok(())
}

fn virtual_ip(lab: &Lab, service: &str, network_id: &str) -> Result<Option<IpAddr>> {
    let inspected = lab.node(0).ctl_json(&["service", "inspect", "--format", "json", service])?;
    let entries = inspected["Endpoint"]["VirtualIPs"].as_array();
    let on_network = entries.into_iter().flatten().find(|entry| entry["NetworkID"] == network_id);
    let Some(cidr) = on_network.and_then(|entry| entry["Addr"].as_str()) else { return Ok(None) };
    Ok(Some(cidr.split('/').next().unwrap_or(cidr).parse()?))
}
