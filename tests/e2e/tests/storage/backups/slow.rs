//! Earlier snapshots, failures of the storage, other kinds of repositories, and failover.

mod copies;
mod health;
mod log;
mod postgres;

use std::time::{Duration, Instant};

use harness::{Signal, wait_until};

use super::*;

const IDLE: &str = "sleep 100000";

/// Deletes a volume behind the back of its node. `volume rm` would give up its data by name.
fn lose_volume(node: &Node, name: &str) {
    wait_until("the end of all containers", || Ok(node.container_pids()?.is_empty()));
    node.stop_daemon(Signal::TERM).unwrap();
    std::fs::remove_dir_all(node.state_dir().join("volumes").join(name)).unwrap();
    node.start_daemon().unwrap();
}
const STATES: &str = "backup ls --format {{.Name}}={{.State}}";

fn swarm(managers: usize, workers: usize) -> Option<(Lab, Storage)> {
    let lab = swarm_without_storage(managers, workers)?;
    let storage = Storage::start(&lab).unwrap()?;
    Some((lab, storage))
}

/// Makes a backup of `db`, and returns the ID of its snapshot.
fn back_up(manager: &Node) -> String {
    let printed = manager.run("backup run db");
    printed.split("saved as ").nth(1).unwrap()[..8].to_owned()
}

#[test]
fn wrong_settings_are_refused_with_their_cause() {
    let Some((lab, mut storage)) = swarm(1, 0) else { return };
    let manager = lab.node(0);
    storage.set_up(&lab).unwrap();
    let dir = storage.dir.display();
    let setup = format!("backup setup {} {}", storage.address, storage.flags());
    std::fs::write(
        storage.dir.join("wrong.env"),
        "\u{feff}AWS_ACCESS_KEY_ID=backups\r\nAWS_SECRET_ACCESS_KEY=\"other-secret\"\r\n",
    )
    .unwrap();
    for (right, wrong, expected) in [
        ("backup.key", "other.key", "the key does not open"),
        ("s3.env", "wrong.env", "signature"),
        ("/acme", "/A_", "ucket"),
        ("s3:http:", "s3:https:", "HTTPS"),
        ("restic:1", "restic:2", "failed to pull"),
    ] {
        let refused = manager.refuses(&setup.replace(right, wrong), expected);
        assert!(!refused.errors.contains("other-secret"), "{}", refused.errors);
    }
    manager.refuses(
        &format!("backup setup /missing --key-file {dir}/backup.key --image {}", storage.image),
        "/missing",
    );
    manager.run("leave --force");
    let restore = setup.replace("backup setup", "restore --from").replace("restic:1", "restic:2");
    manager.refuses(&restore, "--image ghcr.io/restic/restic:");
    manager.run(&format!("init --advertise-addr {}", manager.address()));
    manager.refuses(&setup, "has the backups of swarm");
    storage.stop();
    manager.refuses(&setup, "connection refused");
}

#[test]
fn sftp_server_must_have_a_known_key() {
    if !harness::has_package("/usr/sbin/sshd", "openssh-server") {
        return;
    }
    let Some((lab, mut storage)) = swarm(1, 1) else { return };
    let tmpdir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR"));
    if harness::applications::download(tmpdir, |debian| storage.add_ssh_to_image(debian)).is_none()
    {
        return;
    }
    let dir = storage.dir.display();
    let address = lab.outside_addresses()[0];
    let keys = format!(
        "for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; echo {address} $(cat $key.pub) > $key.known; done; mkdir -p /run/sshd"
    );
    harness::run(Command::new("sh").args(["-ec", &keys]).current_dir(&storage.dir)).unwrap();
    let sshd = format!(
        "/usr/sbin/sshd -De -f /dev/null -h {dir}/host -o AuthorizedKeysFile={dir}/user.pub -o StrictModes=no \
         -o PidFile=none -o 'Subsystem sftp internal-sftp'"
    );
    let _server =
        lab.outside(|| harness::server::Server::start(&storage.dir, "sshd", &sshd)).unwrap();
    let manager = lab.node(0);
    let setup = format!(
        "backup setup sftp:root@{address}:{dir}/sftp --key-file {dir}/backup.key --image {} --ssh-key {dir}/user --known-hosts {dir}/",
        storage.image
    );
    wait_ok("the server", || manager.try_run(&format!("{setup}host.known")));
    manager.refuses(&format!("{setup}user.known"), "Host key verification failed");
    create_db(manager, "--backup every=1h", IDLE);
    shell(manager, "echo saved > /first/row");
    back_up(manager);
    shell(manager, "echo unsaved > /first/row");
    manager.run("service restore db");
    assert_eq!(shell(manager, "cat /first/row"), "saved\n");
}

#[test]
fn restore_is_complete_or_has_no_effect() {
    let Some((lab, storage)) = swarm(1, 1) else { return };
    let manager = lab.node(0);
    let repository = lab.dir().join("backups");
    std::fs::create_dir(&repository).unwrap();
    manager.run(&format!("backup setup {} {}", repository.display(), storage.flags()));
    create_db(manager, "--backup every=1h", IDLE);
    shell(manager, "echo one > /first/row");
    let first = back_up(manager);
    let packs = || {
        harness::run(
            Command::new("find").arg(repository.join("services/db/data")).args(["-type", "f"]),
        )
        .unwrap()
    };
    let earlier_packs = packs();
    shell(manager, "echo two > /first/row");
    back_up(manager);

    let damaged: Vec<String> =
        packs().lines().filter(|pack| !earlier_packs.contains(pack)).map(str::to_owned).collect();
    for pack in &damaged {
        let length = std::fs::metadata(pack).unwrap().len();
        std::fs::write(pack, vec![0; length.try_into().unwrap()]).unwrap();
    }
    shell(manager, "echo three > /first/row");
    manager.refuses("service restore db", &format!("--snapshot {first}"));
    assert_eq!(shell(manager, "cat /first/row"), "three\n");
    lab.node(1).wait_printed("volume ls -q", "first\nsecond\n");

    // On the same node, the replaced volume gets another name.
    manager.run(&format!("service restore --snapshot {first} db"));
    assert_eq!(shell(manager, "cat /first/row"), "one\n");
    let volumes = lab.node(1).run("volume ls -q");
    let old = volumes.lines().find(|name| name.starts_with("first.moved-")).unwrap();
    let old_row = lab.node(1).state_dir().join("volumes").join(old).join("data/row");
    assert_eq!(std::fs::read_to_string(old_row).unwrap(), "three\n");

    // A slot whose volume is lost does not start on a new one.
    back_up(manager);
    manager.run("service scale -q db=0");
    lose_volume(lab.node(1), "first");
    manager.run("service scale -d db=1");
    manager.wait_task_error("db", "swarmctl service restore db");
    manager.run("service restore --lost");
    assert_eq!(shell(manager, "cat /first/row"), "one\n");
}

#[test]
fn no_change_of_services_or_repositories_starts_a_slot_empty() {
    let Some((lab, storage)) = swarm(1, 1) else { return };
    let manager = lab.node(0);
    let [original, copy] = ["original", "copy"].map(|name| lab.dir().join(name));
    std::fs::create_dir(&original).unwrap();
    let flags = storage.flags();
    manager.run(&format!("backup setup {} {flags}", original.display()));
    let create = "--backup every=1h --label swarm.writers=many --volume own{{.Task.Slot}}:/own";
    create_db(manager, create, IDLE);
    shell(manager, "echo saved > /first/row");
    manager.run("service scale -q db=2");
    manager.run("backup run db");
    // The second slot finds its volumes again, although the first one runs on their node.
    manager.run("service scale -q db=1");
    manager.run("service scale -q db=2");

    manager.run("service rm db");
    lose_volume(lab.node(1), "first");
    wait_ok("the removal of the second slot's volume", || lab.node(1).try_run("volume rm own2"));
    wait_until("the report", || Ok(!manager.try_run("node inspect n2")?.contains("\"own2\"")));
    create_db(manager, &format!("--detach {create}"), IDLE);
    manager.wait_task_error("db", "swarmctl service restore db");
    harness::run(Command::new("cp").arg("-a").args([&original, &copy])).unwrap();
    manager.run(&format!("backup setup {} {flags}", copy.display()));
    manager.run("service restore db");
    assert_eq!(shell(manager, "cat /first/row"), "saved\n");
    assert!(!lab.node(1).run("volume ls -q").contains("first.moved-"), "it had an empty volume");

    // The saved swarm names an address that is gone. The restored one continues at its source.
    let drill = lab.dir().join("drill");
    manager.run("backup run");
    std::fs::rename(&copy, &drill).unwrap();
    manager.run("leave --force");
    manager.run(&format!(
        "restore --from {} {flags} --advertise-addr {}",
        drill.display(),
        manager.address()
    ));
    assert!(manager.run("backup ls db").lines().count() > 1);
}

#[test]
fn failures_are_loud_and_leave_the_task_alone() {
    let Some((lab, mut storage)) = swarm(1, 1) else { return };
    let manager = lab.node(0);
    storage.set_up(&lab).unwrap();
    create_db(manager, "--backup every=1m --backup-command false", WRITER);
    let task = manager.run("service ps -q db");
    manager.refuses("backup run db", "swarm.backup-command has failed");
    manager.ctl(&["service", "update", "-q", "--backup-command", "", "db"]).unwrap();
    back_up(manager);

    // A killed daemon leaves neither a paused task nor a snapshot that lacks files.
    shell(manager, "head -c 200000000 /dev/urandom > /first/large");
    for program in ["restic", "swarmd"] {
        manager.run("backup run -d db");
        let shadow = lab.node(1).state_dir().join("volumes/.shadows/first/data/large");
        let pid = wait_ok("restic", || {
            anyhow::ensure!(shadow.exists());
            lab.node(1)
                .pids_of("restic")?
                .first()
                .copied()
                .ok_or_else(|| anyhow::anyhow!("none runs"))
        });
        if program == "restic" {
            drop(lab.node(1).signal(pid, Signal::KILL)); // It may just have ended.
        } else {
            lab.node(1).stop_daemon(Signal::KILL).unwrap();
            lab.node(1).start_daemon().unwrap();
        }
        wait_ok("the next backup", || manager.try_run("backup run db"));
    }
    let [first, second] = restored_counts(&lab);
    assert!(first == second || first == second + 1, "{first} and {second}");

    storage.stop();
    manager.refuses("backup run db", "connection refused");
    manager.wait_output(STATES, "db.1=late");
    assert!(manager.finish("doctor", "").output.contains("its backup is late"));
    assert!(manager.run("events --since 10m --until 0s").contains("backup_late"));
    storage.resume(&lab).unwrap();
    manager.wait_output(STATES, "db.1=ok");
    assert_eq!(manager.run("service ps -q db"), task);
}

#[test]
fn failover_begins_after_the_lease_has_ended() {
    let Some((lab, storage)) = swarm(1, 2) else { return };
    let manager = lab.node(0);
    storage.set_up(&lab).unwrap();
    create_db(manager, "--backup every=1m,failover=2m", IDLE);
    shell(manager, "echo saved > /first/row");
    back_up(manager);
    assert!(manager.finish("doctor", "").output.contains("fewer than three"));

    // The machine keeps running, but nothing on it can end the task, except its shim.
    let old = db_node(&lab);
    let other = lab.node(3 - old);
    lab.node(old).stop_daemon(Signal::KILL).unwrap();
    let start = Instant::now();
    // The other node can have a container too, in which restic tests the restore.
    let has_task = |node: &Node| -> anyhow::Result<bool> {
        Ok(!node.pids_of("sleep")?.is_empty() || !node.pids_of("busybox")?.is_empty())
    };
    wait_until("the end of the lease", || {
        assert!(!has_task(other)?, "two copies run");
        Ok(!has_task(lab.node(old))?)
    });
    assert!(start.elapsed() > Duration::from_secs(100), "the lease has ended early");
    wait_until("the failover", || {
        Ok(manager.tasks("db")?.iter().any(|task| task.is_running() && task.node == other.name()))
    });
    assert_eq!(shell(manager, "cat /first/row"), "saved\n");
    lab.node(old).start_daemon().unwrap();
    lab.node(old).wait_output("volume ls -q", "first.moved-");
    assert!(manager.finish("doctor", "").output.contains("keeps them in first.moved-"));
}
