//! The additions of feature levels 10 to 12 in the state that earlier versions stored. A third swarm
//! has a mesh, scheduled backups, notifications, and the deployer `ci` with its stack `team`. The
//! first deployment of that stack has succeeded. The second one has failed, and is paused.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use harness::clients::Client;
use harness::site::Site;
use harness::{Finished, run, short_or_long, wait_ok, words};

use super::{Stored, wait_for_text};

const MANAGER_OCTET: u8 = 6;
const WORKER_OCTET: u8 = 7;
/// The port that `team_db` publishes. Its task runs on the worker.
const PORT: u16 = 8087;

/// restic is too large for an archive, and only the long run downloads it.
pub(super) fn install_restic() -> Option<PathBuf> {
    short_or_long(None, Some(Client::Restic))?.install()
}

pub(super) fn mesh_swarm_continues(stored: &mut Stored) {
    let worker = stored.start_node(WORKER_OCTET, Some("mesh-worker")).unwrap();
    let listen = || Ok(TcpListener::bind("10.97.0.7:8000")?);
    let webhook = stored.lab.node(worker).inside(listen).unwrap();
    let manager = stored.start_node(MANAGER_OCTET, Some("mesh-manager")).unwrap();
    let ctl = |line: &str| stored.ctl(manager, line);

    stored.wait_for_response(MANAGER_OCTET, PORT, "image-file\ncurrent\n");
    stored.lab.node(worker).net().ip("link show swarm-mesh").unwrap();
    stored.compare(manager, "service", "mesh-services.json").unwrap();
    let results = ctl("stack history --format {{.Result}} team").unwrap();
    assert_eq!(results, stored.expected_text("results"));
    let request = || Site::http("team.test").get([10, 97, 0, MANAGER_OCTET].into(), "/", &[]);
    wait_for_text("the version that works", "image-file\n", || stored.lab.outside(request));
    let listed = ctl("backup ls --format {{.Name}}").unwrap();
    let mut backups: Vec<&str> = listed.lines().collect();
    backups.sort_unstable();
    assert_eq!(backups, ["(swarm)", "team_db.1"]);
    if stored.expected("kept-logs").exists() {
        super::level14::project_and_logs_remain(stored, manager, MANAGER_OCTET);
    }
    if stored.expected("trash").exists() {
        super::level15::trash_and_address_remain(stored, manager, worker);
    }
    volumes_have_owners(stored, manager, worker);
    deployer_continues(stored, manager);

    // An automatic rollback is announced at once, unless another message has just been sent.
    ctl("service update -d --update-failure-action rollback --entrypoint /missing team_web")
        .unwrap();
    webhook.set_nonblocking(true).unwrap();
    let (message, _sender) = wait_ok("a notification", || Ok(webhook.accept()?));
    assert_eq!(BufReader::new(message).lines().next().unwrap().unwrap(), "POST /alerts HTTP/1.1");

    if let Some(restic) = install_restic() {
        let files = pack_restic(&restic, &stored.dir);
        for node in [manager, worker] {
            let import = format!("image import {} localhost/restic:1", files.display());
            stored.ctl(node, &import).unwrap();
        }
        let snapshot = stored.expected_text("snapshot");
        ctl(&format!("service restore --yes --snapshot {snapshot} team_db")).unwrap();
        stored.wait_for_response(MANAGER_OCTET, PORT, "image-file\nsaved\n");
    }
}

/// Version 0.3.0 has stored no owners. A prune still keeps the volume of a service without tasks.
fn volumes_have_owners(stored: &Stored, manager: usize, worker: usize) {
    stored.ctl(manager, "service scale -q team_db=0").unwrap();
    stored.ctl(worker, "volume create stray").unwrap();
    wait_ok("a prune to remove the volume that no service mounts", || {
        let has_task = !stored.ctl(manager, "service ps -q team_db")?.is_empty();
        ensure!(!has_task, "the task is not removed yet");
        let pruned = stored.ctl(worker, "volume prune --all --force")?;
        ensure!(pruned.contains("Deleted: stray"), pruned);
        Ok(())
    });
    stored.ctl(manager, "service scale -q team_db=1").unwrap();
    stored.wait_for_response(MANAGER_OCTET, PORT, "image-file\ncurrent\n");
}

/// The deployer keeps its certificate and its grants, and gets no others.
fn deployer_continues(stored: &Stored, manager: usize) {
    let list = ["client", "ls", "--format", "{{.Name}} {{.Role}} {{.Stacks}} {{.Grants}}"];
    assert_eq!(stored.lab.node(manager).ctl(&list).unwrap(), stored.expected_text("grants"));
    let deployer = |line: &str| {
        let mut command = Command::new(&stored.lab.programs().swarmctl);
        command.env_clear().env("HOME", stored.dir.join("ci")).current_dir(&stored.dir);
        // The compose file publishes the port in this variable.
        command.env("PORT", "8088").args(words(line));
        stored.lab.outside(|| Ok(Finished::run(&mut command, ""))).unwrap()
    };
    assert_eq!(deployer("context import ci deployer.context").code, 0);
    let refused = deployer("--context ci stack deploy -c project/team.yaml team");
    assert!(refused.code != 0 && refused.errors.contains("port=8088"), "{}", refused.text());
    let rollback = deployer("--context ci stack rollback -q --wait team");
    assert_eq!(rollback.code, 0, "{}", rollback.text());
}

/// Writes a root file system with restic, and with the loader of the C library that it names.
fn pack_restic(restic: &Path, dir: &Path) -> PathBuf {
    let script = r#"mkdir -p restic/bin restic/tmp; cp "$0" restic/bin/restic
        cp -L --parents /lib64/ld-linux-x86-64.so.2 restic; tar -C restic -cf restic.tar ."#;
    run(Command::new("sh").args(["-ec", script]).arg(restic).current_dir(dir)).unwrap();
    dir.join("restic.tar")
}
