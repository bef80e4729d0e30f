//! Fresh machines are added, upgraded, rebooted and removed by a client, through real SSH servers.

mod drains;
mod last_release;

use std::path::Path;

use harness::fleet::{CRASH, Fleet};
use harness::load::Load;
use harness::nat::Nat;
use harness::{Finished, Random, wait_ok, wait_until};

const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);
const PHASE: &str = "cat /var/lib/swarmd-upgrade/phase";
/// Everything that an installation can leave behind, except directories.
const FILES: &str = "find /etc /usr/local /var/lib /run -not -type d | grep -v '^/etc/\\(group\\|gshadow\\)-' | sort; ip -o link | cut -d: -f2";

fn machines(count: usize) -> Option<Fleet> {
    if !harness::has_package("sudo", "sudo") || !harness::has_package("nft", "nftables") {
        return None;
    }
    Some(Fleet::new(harness::lab()?, count).unwrap())
}

fn with_release(line: &str, release: &Path) -> String {
    format!("{line} --release {}", release.display())
}

/// Creates the user `pi` on a machine, with the password `secret` and this rule for sudo.
fn add_user(fleet: &Fleet, index: usize, rule: &str) {
    let script = format!(
        "useradd -m -s /bin/sh pi; echo pi:secret | chpasswd; echo 'pi ALL={rule}' > /etc/sudoers.d/pi"
    );
    fleet.shell(index, &script).unwrap();
}

/// Initializes the first machine with these flags, and adds the others as workers.
fn form_swarm(fleet: &Fleet, init_flags: &str) {
    let release = fleet.release().unwrap();
    fleet.swarmctl(&with_release(&format!("init ssh://root@n1 {init_flags}"), &release)).unwrap();
    let urls: Vec<_> =
        (2..=fleet.lab.nodes().len()).map(|number| format!("ssh://root@n{number}")).collect();
    fleet.swarmctl(&with_release(&format!("node add {}", urls.join(" ")), &release)).unwrap();
}

/// The processes of the example service on each machine.
fn containers(fleet: &Fleet) -> Vec<Vec<u32>> {
    fleet.lab.nodes().iter().map(|node| node.pids_of("web").unwrap()).collect()
}

fn assert_no_loss(load: Load) {
    let outcome = load.stop().unwrap();
    assert!(outcome.responses > 0 && outcome.lost.is_empty(), "{outcome:#?}");
}

/// For each node, whether its version ends with `name`.
fn have_version(fleet: &Fleet, name: &str) -> Vec<bool> {
    let versions = wait_ok("the nodes", || fleet.swarmctl("node ls --format {{.EngineVersion}}"));
    versions.lines().map(|version| version.ends_with(name)).collect()
}

#[track_caller]
fn assert_fails(finished: &Finished, texts: &[&str]) {
    let has_all = texts.iter().all(|text| finished.errors.contains(text));
    assert!(finished.code == 1 && has_all, "{texts:?}: {}", finished.text());
}

/// Starts a command, and kills it once it has printed `text`.
fn kill_at(fleet: &Fleet, line: &str, text: &str) {
    let (mut client, output) = fleet.spawn(line).unwrap();
    wait_ok(text, || {
        let printed = std::fs::read_to_string(&output)?;
        anyhow::ensure!(printed.contains(text), printed);
        Ok(())
    });
    client.kill().unwrap();
    client.wait().unwrap();
}

fn wait_for_phase(fleet: &Fleet, index: usize, phase: &str) {
    wait_until(phase, || Ok(fleet.shell(index, PHASE)?.trim() == phase));
}

#[test]
fn machines_are_added_upgraded_rebooted_and_removed() {
    let Some(mut fleet) = machines(3) else { return };
    let _router = fleet.lab.add_router(2, Nat::RandomPorts).unwrap();
    add_user(&fleet, 0, "NOPASSWD: ALL");
    let fresh = fleet.shell(2, FILES).unwrap();
    let release = fleet.release().unwrap();
    fleet.swarmctl(&with_release("init ssh://pi@n1 --mesh --autolock", &release)).unwrap();
    // The installed swarmctl needs no release: it packs its own files.
    let client_path = format!("PATH={}:$PATH", fleet.dir().display());
    fleet
        .shell(0, &format!("{client_path} swarmctl node add ssh://root@n2 ssh://root@n3"))
        .unwrap();
    assert_eq!(fleet.swarmctl("token ls -q").unwrap(), "");
    let load = fleet.start_load().unwrap();
    let before = containers(&fleet);

    let upgrade = with_release("upgrade", &fleet.other_release("later000", "").unwrap());
    fleet.swarmctl(&format!("{upgrade} n3")).unwrap();
    let plan = fleet.swarmctl(&format!("{upgrade} --plan")).unwrap();
    assert_eq!(plan.matches("install ").count(), 2, "{plan}");
    assert!(fleet.finish("doctor").output.contains("n3: warning: version"));
    fleet.swarmctl(&upgrade).unwrap();
    assert_eq!(have_version(&fleet, "later000"), [true; 3]);
    fleet.swarmctl("upgrade --rollback n2").unwrap();
    assert_eq!(have_version(&fleet, "later000"), [true, false, true]);
    assert_eq!(containers(&fleet), before);

    for index in [1, 2] {
        fleet.shell(index, "touch /run/reboot-required").unwrap();
    }
    assert!(fleet.finish("doctor").output.contains("n2: warning: reboot"));
    fleet.swarmctl("node update --availability pause n3").unwrap();
    let reboot = "node reboot --all --if-required";
    kill_at(&fleet, reboot, "n2: rebooting");
    let (mut client, output) = fleet.spawn(reboot).unwrap();
    let mut rebooted = vec![];
    wait_until("the reboots", || {
        rebooted.extend(fleet.serve_reboots()?);
        Ok(client.try_wait()?.is_some())
    });
    assert!(client.wait().unwrap().success(), "{}", std::fs::read_to_string(output).unwrap());
    assert_eq!(rebooted, [1, 2]);
    assert_eq!(
        fleet.swarmctl("node ls --format {{.Availability}}").unwrap(),
        "Active\nActive\nPause\n"
    );
    assert_fails(&fleet.finish("node reboot n1"), &["with autolock"]);

    assert_fails(&fleet.finish("node rm --yes ssh://pi@n1"), &["would have no manager"]);
    fleet.swarmctl("node rm --yes ssh://root@n3").unwrap();
    assert_no_loss(load);
    assert_eq!(fleet.swarmctl("node ls --format {{.Hostname}}").unwrap(), "n1\nn2\n");
    assert_eq!(fleet.shell(2, FILES).unwrap(), fresh);
}

#[test]
fn release_that_is_not_confirmed_is_gone_again() {
    let Some(mut fleet) = machines(2) else { return };
    form_swarm(&fleet, "");
    let load = fleet.start_load().unwrap();
    let broken = with_release("upgrade", &fleet.other_release("crashing", CRASH).unwrap());
    assert_fails(&fleet.finish(&broken), &["n2: version", "does not start", "it has returned to"]);
    assert!(fleet.shell(0, PHASE).is_err(), "no second node receives it");
    // The process of the earlier version would hide this fault until the next boot.
    let no_datapath = fleet.other_release("datapath", &CRASH.replace("swarmd", "swarm-datapath"));
    let line = with_release("upgrade --return-after 20s", &no_datapath.unwrap());
    assert_fails(&fleet.finish(&line), &["datapath process", "it has returned to"]);

    // Without its client, a working release is undone too. A second client is refused until then.
    let upgrade =
        with_release("upgrade --return-after 20s", &fleet.other_release("later000", "").unwrap());
    kill_at(&fleet, &upgrade, "checking its health");
    wait_for_phase(&fleet, 1, "returned");
    wait_until("the earlier version", || Ok(have_version(&fleet, "later000") == [false; 2]));
    assert_no_loss(load);

    // After a loss of power, the node does not need its daemon to return.
    kill_at(&fleet, &broken, "n2: installing");
    wait_until("the broken daemon", || {
        Ok(fleet.shell(1, "grep -c '^exit 1' /usr/local/bin/swarmd").is_ok())
    });
    fleet.power_cycle(1).unwrap();
    wait_for_phase(&fleet, 1, "returned");

    kill_at(&fleet, &upgrade, "n2: installing");
    fleet.power_cycle(1).unwrap();
    let (mut client, output) = fleet.spawn(&upgrade.replace("20s", "2m")).unwrap();
    wait_until("the first client", || Ok(std::fs::read_to_string(&output)?.contains("n2: ")));
    assert_fails(&fleet.finish(&upgrade), &["another client"]);
    assert!(client.wait().unwrap().success(), "{}", std::fs::read_to_string(output).unwrap());
    assert_eq!(have_version(&fleet, "later000"), [true; 2]);
}

#[test]
fn init_works_over_ipv6_and_checks_its_manager() {
    let Some(fleet) = machines(2) else { return };
    let release = fleet.release().unwrap();
    let url = |index| format!("ssh://root@[{}]", fleet.lab.node(index).address_v6());
    let init = with_release(&format!("init {} --mesh", url(0)), &release);
    let deaf = fleet.finish(&format!("{init} --autolock --listen-addr 127.0.0.1"));
    assert_fails(&deaf, &["has not reached its own manager", "is not ready"]);
    assert!(!deaf.text().contains("is ready") && deaf.output.contains("SWMKEY"), "{}", deaf.text());

    fleet.shell(0, "swarmctl leave --force").unwrap();
    fleet.swarmctl(&init).unwrap();
    assert_eq!(fleet.swarmctl("node ls --format {{.Status}}").unwrap(), "Ready\n");
    fleet.swarmctl(&with_release(&format!("node add {}", url(1)), &release)).unwrap();
    fleet.start_load().unwrap().stop().unwrap();
    assert!(containers(&fleet).iter().all(|pids| !pids.is_empty()));
}

#[test]
fn interrupted_additions_are_continued() {
    let Some(mut fleet) = machines(3) else { return };
    let release = fleet.release().unwrap();
    let init = with_release("init ssh://root@n1", &release);
    kill_at(&fleet, &init, "initializing");
    wait_ok("the repeated command", || fleet.swarmctl(&init));
    let add = with_release("node add --role manager ssh://root@n2 ssh://root@n3", &release);
    kill_at(&fleet, &add, "n3: uploading");
    let (mut client, _) = fleet.spawn(&add).unwrap();
    wait_until("a partial installation", || {
        Ok(fleet.shell(1, "test -e /usr/local/lib/swarmd/files").is_ok())
    });
    fleet.power_cycle(1).unwrap();
    client.wait().unwrap();
    fleet.swarmctl(&add).unwrap();
    let managers = "node ls --format {{.ManagerStatus}}";
    assert_eq!(fleet.swarmctl(managers).unwrap(), "Leader\nReachable\nReachable\n");

    // On nodes, the command only installs the release. A manager is removed like a worker.
    let later = fleet.other_release("later000", "").unwrap();
    fleet.swarmctl(&with_release("node add ssh://root@n1 ssh://root@n2", &later)).unwrap();
    assert_eq!(have_version(&fleet, "later000"), [true, true, false]);
    fleet.swarmctl("node rm --yes ssh://root@n3").unwrap();
    assert_eq!(fleet.swarmctl(managers).unwrap().lines().count(), 2);
}

#[test]
fn problems_of_all_machines_are_reported_before_any_change() {
    let Some(fleet) = machines(7) else { return };
    let release = fleet.release().unwrap();
    for name in ["n2", "n1"] {
        fleet.swarmctl(&with_release(&format!("init ssh://root@{name}"), &release)).unwrap();
    }
    add_user(&fleet, 2, "ALL");
    fleet.shell(3, "hostname n1").unwrap();
    fleet.shell(4, "mount -t tmpfs -o size=1m tmpfs /var/lib").unwrap();
    let other_key = std::fs::read_to_string(fleet.dir().join("user.pub")).unwrap();
    std::fs::write(
        fleet.dir().join("known_hosts"),
        format!("{} {other_key}", fleet.lab.node(5).address()),
    )
    .unwrap();
    let urls = "ssh://root@n2 ssh://pi@n3 ssh://root@n4 ssh://root@n5 ssh://root@n6 ssh://root@n7";
    let expected = [
        "n2: it is in another swarm",
        "n3: user pi cannot use sudo without a password",
        "n4: the swarm has a node with its hostname",
        "n5: its disk has 1MiB free",
        "Host key verification failed",
    ];
    assert_fails(&fleet.finish(&with_release(&format!("node add {urls}"), &release)), &expected);
    assert_fails(&fleet.finish("node add ssh://root@n7"), &["cargo xtask dist"]);
    assert_eq!(
        fleet.shell(6, "ls /var/lib /usr/local").unwrap(),
        "/usr/local:\nsbin\n\n/var/lib:\n"
    );

    // In a terminal, the user can enter the password for sudo.
    let add = with_release(
        &format!("{} node add ssh://pi@n3", fleet.lab.programs().swarmctl.display()),
        &release,
    );
    let script = format!(
        "(until grep -q 'for sudo' $HOME/screen; do sleep 0.1; done; sleep 1; echo secret) 2> /dev/null | script -qefc '{add}' $HOME/screen"
    );
    harness::run(fleet.command("sh".as_ref()).args(["-c", &script])).unwrap();

    let _router = fleet.lab.add_router(6, Nat::Masquerade).unwrap();
    assert_fails(&fleet.finish(&with_release("node add ssh://root@n7", &release)), &["behind NAT"]);
    let as_manager = with_release("node add --role manager ssh://root@n7", &release);
    assert_fails(&fleet.finish(&as_manager), &["do not reach it", "removed from the swarm again"]);
    let again = with_release("node add --role manager ssh://root@n1 ssh://root@n1", &release);
    assert_eq!(fleet.finish(&again).code, 0);
    assert_eq!(fleet.finish("node add ssh://root@n7/path").code, 2);
    assert_eq!(fleet.swarmctl("node ls --format {{.Hostname}}").unwrap(), "n1\nn3\n");
}

#[test]
fn releases_from_a_site_need_its_signature() {
    let Some(fleet) = machines(1) else { return };
    let site = fleet.lab.dir().join("site");
    let script = r#"mkdir "$1"; cd "$1"; cp "$0"/*.tar.gz "$0"/VERSION-* .; sha256sum * > ../sums; mv ../sums SHA256SUMS
        for name in right wrong; do
            openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out ../$name.key
            openssl pkey -pubout -in ../$name.key -out ../$name.pub
        done
        openssl dgst -sha256 -sign ../right.key -out SHA256SUMS.sig SHA256SUMS"#;
    harness::run(
        std::process::Command::new("sh")
            .args(["-ec", script])
            .arg(fleet.release().unwrap())
            .arg(&site),
    )
    .unwrap();
    let start =
        || harness::server::Server::start(&site, "../httpd", "busybox httpd -f -p 127.0.0.1:8000");
    let _server = fleet.lab.outside(start).unwrap();
    let init = |key: &str| {
        let key = fleet.lab.dir().join(key);
        fleet.finish(&format!(
            "init ssh://root@n1 --release http://127.0.0.1:8000 --release-key {}",
            key.display()
        ))
    };
    wait_until("the refusal", || {
        Ok(init("wrong.pub").errors.contains("is not signed with the key"))
    });
    // The machine does not reach this site, so the client uploads the archive.
    let installed = init("right.pub");
    assert!(installed.code == 0 && installed.errors.contains("uploading"), "{}", installed.text());
}

#[test]
fn upgrades_and_reboots_survive_random_interruptions() {
    const SEED: u64 = 70;
    const ROUNDS: usize = 6;
    let Some(mut fleet) = machines(3) else { return };
    let _router = fleet.lab.add_router(2, Nat::RandomPorts).unwrap();
    form_swarm(&fleet, "--mesh");
    fleet.start_load().unwrap().stop().unwrap();
    let mut random = Random::new(SEED);
    for round in 0..ROUNDS {
        let name = format!("round{round:03}");
        let is_upgrade = round % 2 == 0;
        let line = if is_upgrade {
            with_release("upgrade --return-after 40s", &fleet.other_release(&name, "").unwrap())
        } else {
            "node reboot n2 n3".to_owned()
        };
        // Each step of the command prints a line.
        let steps = 1 + random.below(7);
        let (mut client, output) = fleet.spawn(&line).unwrap();
        wait_until("the step", || {
            fleet.serve_reboots()?;
            Ok(std::fs::read_to_string(&output)?.lines().count() >= steps)
        });
        client.kill().unwrap();
        client.wait().unwrap();
        let victim = random.below(4);
        println!("`{line}` is killed at step {steps}, and machine {victim} loses its power");
        if victim < fleet.lab.nodes().len() {
            fleet.power_cycle(victim).unwrap();
        }

        wait_ok("the repeated command", || {
            let (mut client, output) = fleet.spawn(&line)?;
            while client.try_wait()?.is_none() {
                fleet.serve_reboots()?;
                std::thread::sleep(POLL_INTERVAL);
            }
            anyhow::ensure!(client.wait()?.success(), std::fs::read_to_string(output)?);
            Ok(())
        });
        assert_eq!(have_version(&fleet, &name), [is_upgrade; 3]);
        let states = fleet.swarmctl("node ls --format {{.Status}},{{.Availability}}").unwrap();
        assert_eq!(states, "Ready,Active\n".repeat(3));
        wait_until("all replicas", || {
            Ok(fleet.swarmctl("service ls --format {{.Replicas}}")? == "3/3\n")
        });
    }
}
