//! An SSH context shares one login between commands, and outlives the loss of its manager.

use harness::fleet::Fleet;
use harness::{Finished, wait_ok, wait_until};

use super::uninstall::installed_machines;

const LIST_NODES: &str = "node ls --format {{.Hostname}}";

/// Runs a command that must succeed, and returns its standard error.
#[track_caller]
fn notes_of(fleet: &Fleet, line: &str) -> String {
    let finished = fleet.finish(line);
    assert_eq!(finished.code, 0, "{}", finished.text());
    finished.errors
}

#[track_caller]
fn assert_fails(finished: &Finished, text: &str) {
    assert!(finished.code != 0 && finished.errors.contains(text), "{}", finished.text());
}

/// Forms a swarm of three managers, and selects a context for the first.
fn form_swarm(fleet: &Fleet) {
    let address = fleet.lab.node(0).address();
    fleet.shell(0, &format!("swarmctl init --advertise-addr {address}")).unwrap();
    let token = fleet.shell(0, "swarmctl join-token -q worker").unwrap();
    for index in [1, 2] {
        fleet.shell(index, &format!("swarmctl join --token {} {address}", token.trim())).unwrap();
    }
    fleet.swarmctl("context create prod --host ssh://root@n1").unwrap();
    fleet.swarmctl("context use prod").unwrap();
    fleet.swarmctl("node promote n2 n3").unwrap();
    wait_until("three voters", || {
        Ok(fleet.swarmctl("node ls --format {{.ManagerStatus}}")?.matches("Reachable").count() == 2)
    });
}

#[test]
fn context_shares_a_login_and_uses_another_manager() {
    let Some(fleet) = installed_machines(3) else { return };
    // `ssh` runs this command after each login.
    let logins = fleet.dir().join("logins");
    let config = fleet.dir().join("config");
    let counter = format!("PermitLocalCommand yes\nLocalCommand echo >> {}\n", logins.display());
    std::fs::write(&config, counter + &std::fs::read_to_string(&config).unwrap()).unwrap();
    form_swarm(&fleet);
    // On a busy machine, a session can start so late that the client logs in again.
    wait_until("five commands without a login", || {
        let before = std::fs::read(&logins)?;
        for _ in 0..5 {
            fleet.swarmctl(LIST_NODES)?;
        }
        Ok(std::fs::read(&logins)? == before)
    });

    // The host keys of the promoted nodes are unknown, and the settings would accept them.
    fleet.lab.node(0).unplug().unwrap();
    assert_fails(&fleet.finish(LIST_NODES), "swarmctl context update prod --host");
    fleet.swarmctl("-H ssh://root@n2 volume ls").unwrap();
    wait_ok("a new leader", || fleet.swarmctl(LIST_NODES));
    assert!(notes_of(&fleet, LIST_NODES).contains("n1 does not answer: using the manager"));
    notes_of(&fleet, "overview");
    for line in ["ps", "volume rm data", "leave --force"] {
        assert_fails(&fleet.finish(line), "this command manages one machine");
    }
    assert_eq!(fleet.swarmctl("volume ls -q --node n2").unwrap(), "data\n");

    fleet.lab.node(0).plug().unwrap();
    assert_eq!(wait_ok("the first machine", || fleet.swarmctl("volume ls -q")), "data\n");
}

#[test]
fn user_without_the_group_reaches_the_daemon_through_sudo() {
    if !harness::has_package("sudo", "sudo") {
        return;
    }
    let Some(fleet) = installed_machines(1) else { return };
    // The programs are links into the directory of the lab, which other users cannot enter.
    let prepare =
        "useradd -m -p '*' -s /bin/sh pi; cd /usr/local/bin; cp swarmctl copy; mv copy swarmctl";
    fleet.shell(0, prepare).unwrap();
    let list = "-H ssh://pi@n1 volume ls -q";
    assert_fails(&fleet.finish(list), "log in as root or as a member");
    fleet.shell(0, "echo 'pi ALL=NOPASSWD: ALL' > /etc/sudoers.d/pi").unwrap();
    assert_eq!(fleet.swarmctl(list).unwrap(), "data\n");
}
