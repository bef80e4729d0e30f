//! Real databases keep their data in volumes.

use std::path::Path;

use anyhow::{Context as _, ensure};
use harness::applications::{self, Packages};
use harness::{Lab, Signal, wait_ok};

use super::{node_of, wait_for_volume};

/// Records a visit in both databases, and returns the totals of PostgreSQL and of Redis.
fn visit(lab: &Lab) -> (u64, u64) {
    wait_ok("a recorded visit", || {
        let page = lab.fetch(lab.node(0).address(), 8080, "/visits")?;
        let numbers = page.split_once("visits: ").and_then(|(_, rest)| {
            let (recorded, counted) = rest.trim().split_once(' ')?;
            Some((recorded.parse().ok()?, counted.parse().ok()?))
        });
        numbers.context(page)
    })
}

fn create_services(lab: &Lab) {
    let password = lab.dir().join("password");
    std::fs::write(&password, "correct horse").unwrap();
    lab.node(0).run(&format!("secret create database-password {}", password.display()));
    lab.node(0).run("network create back");
    let create = "service create --detach --network back --restart-delay 0s";
    let worker = "--constraint node.role==worker";
    lab.node(0).run(&format!(
        "{create} {worker} --name redis --read-only --volume cache:/data \
             redis:1 /etc/redis.conf --appendonly yes --appendfsync always"
    ));
    lab.node(0).run(&format!(
        "{create} {worker} --name postgres --mount source=db,target=/data \
             --secret database-password \
             --env POSTGRES_PASSWORD_FILE=/run/secrets/database-password postgres:1"
    ));
    lab.node(0).run(&format!(
        "{create} --constraint node.role==manager --name visits --publish 8080:8000 \
             --secret database-password visits:1"
    ));
}

#[test]
fn databases_return_to_their_data() {
    let names = ["redis", "postgres", "visits"];
    let tmpdir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let packages = applications::download(tmpdir, |debian| Packages::download(debian, &names));
    let Some(packages) = packages else { return };
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap(); // One manager and two workers.
    for (_, archive) in packages.write_images(lab.dir()).unwrap() {
        lab.node(0).run(&format!("image load {}", archive.display()));
    }
    create_services(&lab);
    let mut visits = visit(&lab);
    // The nodes with the volumes, to which the tasks must always return.
    let homes = ["postgres", "redis"].map(|service| node_of(&lab, service));
    let [postgres_home, _redis_home] = homes;
    let mut check_data = |lab: &Lab, event: &str| {
        let now = visit(lab);
        let (rows, counter) = now;
        let (rows_before, counter_before) = visits;
        assert!(
            rows > rows_before && counter > counter_before,
            "{event}: {now:?} after {visits:?}"
        );
        visits = now;
        let nodes = ["postgres", "redis"].map(|service| node_of(lab, service));
        assert_eq!(nodes, homes, "{event}");
    };

    for (service, program) in [("postgres", "postgres"), ("redis", "redis-server")] {
        let node = lab.node(node_of(&lab, service));
        let main_pid = node.pids_of(program).unwrap().into_iter().min().unwrap();
        node.signal(main_pid, Signal::KILL).unwrap();
        wait_ok("the replacement", || {
            let now = node.pids_of(program)?.into_iter().min();
            ensure!(now.is_some_and(|pid| pid != main_pid), "{now:?}");
            Ok(())
        });
        check_data(&lab, &format!("after kill -9 of {service}"));
    }

    lab.node(postgres_home).stop_daemon(Signal::KILL).unwrap();
    lab.node(postgres_home).start_daemon().unwrap();
    check_data(&lab, "after a restart of the daemon");
    let refused = lab.node(postgres_home).ctl(&["volume", "rm", "db"]).unwrap_err();
    let expected = "volume db is in use by task postgres.1";
    assert!(refused.to_string().contains(expected), "{refused:#}");

    lab.node_mut(postgres_home).power_off();
    wait_for_volume(&lab, "postgres", postgres_home);
    lab.node_mut(postgres_home).power_on().unwrap();
    lab.node(postgres_home).start_daemon().unwrap();
    check_data(&lab, "after a power loss");
}

#[test]
fn pause_of_an_export_ends_without_its_client_and_its_daemon() {
    if !harness::has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap();
    lab.load_image(&harness::image::ImageRecipe::busybox()).unwrap();
    super::moves::pause_ends_by_itself(&super::moves::Writer::create(&lab));
}
