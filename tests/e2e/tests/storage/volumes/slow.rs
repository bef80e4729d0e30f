//! Real databases keep their data in volumes, and the pause for an export ends by itself.

use std::path::Path;

use anyhow::{Context as _, ensure};
use harness::applications::{self, Packages};
use harness::{Lab, Signal, wait_ok};

use super::{node_of, wait_until_task_lacks_volume};

const DATABASES: [&str; 2] = ["postgres", "redis"];

/// Records a visit, and returns the totals of the [`DATABASES`]. The page ends like `visits: 3 3`.
fn visit(lab: &Lab) -> [u64; 2] {
    wait_ok("a recorded visit", || {
        let page = lab.fetch(lab.node(0).address(), 8080, "/visits")?;
        let numbers = page.split_once("visits: ").and_then(|(_, totals)| {
            let (postgres, redis) = totals.trim().split_once(' ')?;
            Some([postgres.parse().ok()?, redis.parse().ok()?])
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
    let on_worker = "--constraint node.role==worker";
    lab.node(0).run(&format!(
        "{create} {on_worker} --name redis --read-only --volume cache:/data \
             redis:1 /etc/redis.conf --appendonly yes --appendfsync always"
    ));
    lab.node(0).run(&format!(
        "{create} {on_worker} --name postgres --mount source=db,target=/data \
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
    for (_name, archive) in packages.write_images(lab.dir()).unwrap() {
        lab.node(0).run(&format!("image load {}", archive.display()));
    }
    create_services(&lab);
    let mut totals = visit(&lab);
    // The nodes with the volumes, to which the tasks must always return.
    let homes = DATABASES.map(|service| node_of(&lab, service));
    let postgres_home = homes[0];
    let mut check_data = |lab: &Lab, event: &str| {
        let before = std::mem::replace(&mut totals, visit(lab));
        let have_grown = totals.iter().zip(&before).all(|(new, old)| new > old);
        assert!(have_grown, "{event}: {totals:?} after {before:?}");
        assert_eq!(DATABASES.map(|service| node_of(lab, service)), homes, "{event}");
    };

    for (service, program) in [("postgres", "postgres"), ("redis", "redis-server")] {
        let node = lab.node(node_of(&lab, service));
        let main_pid = node.pids_of(program).unwrap().into_iter().min().unwrap(); // The oldest.
        node.signal(main_pid, Signal::KILL).unwrap();
        wait_ok("the replacement", || {
            let new_main_pid = node.pids_of(program)?.into_iter().min();
            ensure!(new_main_pid.is_some_and(|pid| pid != main_pid), "{new_main_pid:?}");
            Ok(())
        });
        check_data(&lab, &format!("after kill -9 of {service}"));
    }

    lab.node(postgres_home).stop_daemon(Signal::KILL).unwrap();
    lab.node(postgres_home).start_daemon().unwrap();
    check_data(&lab, "after a restart of the daemon");
    lab.node(postgres_home).refuses("volume rm db", "volume db is in use by task postgres.1");

    lab.node_mut(postgres_home).power_off();
    wait_until_task_lacks_volume(&lab, "postgres", postgres_home);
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
