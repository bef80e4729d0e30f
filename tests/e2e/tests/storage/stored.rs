//! The state that earlier releases have stored opens completely. `tests/e2e/stored` has archives of a
//! small swarm, one per storage format. Each has directories for its nodes (`manager`, `worker`,
//! `locked`) and a client (`config`), and the old output of commands in `expected`. The literal
//! names and texts below are those of that swarm. The modules check later feature levels.
//!
//! Stored events, build steps and certificates expire, and stored jobs become due. So the test
//! starts itself again for each archive, with a clock that shows the day on which it was made.

mod level12;
mod level14;
mod level15;
mod level4;
mod level5;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use harness::cgroup::{Controller, has_controllers};
use harness::{Finished, Lab, run, short_or_long, wait_ok};
use serde_json::Value;

/// Names the archive for the process that runs at its date.
const ARCHIVE_VAR: &str = "SWARM_STORED_ARCHIVE";
/// The time for which the stored nodes seem to have been off. After an hour, they would remove their
/// build caches if the disk of this machine is mostly used.
const DOWNTIME: Duration = Duration::from_mins(30);
/// The image of all services. No registry has this address, so only the stored copy can run.
const IMAGE: &str = "10.97.0.9:5000/hello:1";
/// The last bytes of the addresses of the stored nodes.
const MANAGER_OCTET: u8 = 1;
const WORKER_OCTET: u8 = 2;
/// The passphrase with which the stored backups were made.
const PASSPHRASE: &str = "testtest";
/// Fields that change while a swarm runs, or describe the machine.
const VOLATILE_FIELDS: [&str; 12] = [
    "Version",
    "UpdatedAt",
    "Mountpoint",
    "Tasks",
    "Description",
    "Status",
    "ManagerStatus",
    "Peers",
    "NetworkIndex",
    "SpecVersion",
    "Created",
    "Free",
];
/// Words in the log of a daemon that could not read a file.
const PROBLEM_WORDS: [&str; 7] = [
    "unreadable",
    "cannot read",
    "failed to read",
    "damaged",
    "corrupt",
    "unknown format",
    "failed to decode",
];

/// An unpacked archive, and the lab in which its nodes run.
struct Stored {
    lab: Lab,
    dir: PathBuf,
}

impl Stored {
    fn unpack(lab: Lab, archive: &Path) -> Result<Self> {
        let dir = lab.dir().join("stored");
        std::fs::create_dir(&dir)?;
        stored::unpack(archive, &[], &dir)?;
        // Requests come from the hub, which needs an address here.
        lab.hub().ip("address add 10.97.0.254/24 dev br0")?;
        Ok(Self { lab, dir })
    }

    /// Starts a node at `10.97.0.OCTET`, and returns its index. `state` names its directory in the
    /// archive, and is `None` for a new node.
    fn start_node(&mut self, octet: u8, state: Option<&str>) -> Result<usize> {
        let index = self.lab.add_node()?;
        let node = self.lab.node(index);
        let address = format!("10.97.0.{octet}/24");
        // The lab's usual addresses must go, because they overlap with networks in the archives.
        run(node.command("ip")?.args(["-4", "address", "flush", "dev", "eth0"]))?;
        run(node.command("ip")?.args(["address", "add", &address, "dev", "eth0"]))?;
        let resolver = "[ ! -e /etc/resolv.conf ] || echo nameserver 10.97.0.254 >/etc/resolv.conf";
        run(node.command("sh")?.args(["-c", resolver]))?;
        if let Some(state) = state {
            let node_dir = self.dir.join(state);
            std::fs::rename(node_dir.join("state"), node.dir().join("state"))?;
            let run_dir = format!("{}/.", node_dir.join("run").display());
            run(node.command("cp")?.args(["-a", &run_dir, "/run/swarm"]))?;
        }
        let repository = self.dir.join("repository");
        if repository.exists() {
            // The stored settings of backups name this path. Only the node sees the mount.
            run(node.command("mount")?.arg("--bind").arg(repository).arg("/media"))?;
        }
        node.start_daemon()?;
        Ok(index)
    }

    fn expected(&self, name: &str) -> PathBuf {
        self.dir.join("expected").join(name)
    }

    fn expected_text(&self, name: &str) -> String {
        std::fs::read_to_string(self.expected(name)).unwrap()
    }

    fn ctl(&self, node: usize, line: &str) -> Result<String> {
        self.lab.node(node).try_run(line)
    }

    /// Compares the objects in `file` with the output of `KIND inspect`. Succeeds if the archive
    /// lacks the file, because its daemon did not have such objects.
    fn compare(&self, node: usize, kind: &str, file: &str) -> Result<()> {
        self.compare_without(node, kind, file, &[])
    }

    /// Like [`Self::compare`], but also ignores these fields.
    fn compare_without(&self, node: usize, kind: &str, file: &str, ignored: &[&str]) -> Result<()> {
        let Ok(text) = std::fs::read_to_string(self.expected(file)) else { return Ok(()) };
        let objects: Vec<Value> = serde_json::from_str(&text)?;
        for object in objects {
            let id = ["ID", "Id", "Name"]
                .iter()
                .find_map(|key| object[key].as_str())
                .context("each object has an ID or a name")?;
            let found = self.lab.node(node).ctl_json(&[kind, "inspect", id])?;
            let lost =
                stored::lost_fields(&object, &found[0], &[&VOLATILE_FIELDS, ignored].concat());
            ensure!(lost.is_empty(), "{file}: {kind} {id}: {}", lost.join("\n"));
        }
        Ok(())
    }

    /// Waits until `10.97.0.OCTET:PORT` responds with `expected`. The test program responds with
    /// the concatenated files of its image, volume, secret and config.
    fn wait_for_response(&self, octet: u8, port: u16, expected: &str) {
        let address = IpAddr::from([10, 97, 0, octet]);
        let fetch = || self.lab.fetch(address, port, "/");
        wait_for_text(&format!("the files at port {port}"), expected, fetch);
    }
}

fn wait_for_text(what: &str, expected: &str, get: impl Fn() -> Result<String>) {
    wait_ok(what, || {
        let found = get()?;
        ensure!(found == expected, found);
        Ok(())
    });
}

/// The swarm continues with all objects, and the containers with their files.
fn swarm_continues(stored: &Stored, manager: usize, worker: usize) {
    wait_ok("both nodes and all tasks", || {
        let nodes = stored.ctl(manager, "node ls --format {{.Status}}")?;
        let services = stored.ctl(manager, "service ls --format {{.Name}}:{{.Replicas}}")?;
        let is_ready = nodes.lines().eq(["Ready"; 2]);
        // The scheduled job `nightly` has no running task.
        let is_running = |line: &str| {
            line.contains(":1/1") || line.contains(":2/2") || line.starts_with("nightly:")
        };
        ensure!(is_ready && services.lines().all(is_running), "{nodes}{services}");
        Ok(())
    });
    for (kind, file) in [
        ("service", "services.json"),
        ("network", "networks.json"),
        ("secret", "secrets.json"),
        ("config", "configs.json"),
        ("node", "nodes.json"),
        ("volume", "volume1.json"),
        ("image", "image1.json"),
    ] {
        stored.compare(manager, kind, file).unwrap();
    }
    stored.compare(worker, "volume", "volume2.json").unwrap();
    stored.compare(worker, "image", "image2.json").unwrap();
    assert_eq!(stored.ctl(manager, "swarm ca").unwrap(), stored.expected_text("ca.pem"));
    let token = stored.ctl(manager, "join-token -q worker").unwrap();
    assert_eq!(token, stored.expected_text("join-token-worker"));
    let tokens = stored.ctl(manager, "token ls --format {{.Name}}:{{.Uses}}").unwrap();
    assert_eq!(tokens, "token1:0 of 5\n");
    let clients = stored.ctl(manager, "client ls --format {{.Name}}:{{.Role}}");
    assert!(clients.unwrap().starts_with("client1:operator\n"));
    let has_volumes = stored.expected("volume1.json").exists();
    for octet in [MANAGER_OCTET, WORKER_OCTET] {
        let volume = if has_volumes { format!("volume {octet}\n") } else { String::new() };
        let expected = format!("image-file\n{volume}secret oneconfig one");
        stored.wait_for_response(octet, 8080 + u16::from(octet), &expected);
    }
    stored.lab.node(manager).wait_output("service logs on-worker", "hello started");
    // A new service uses the stored image.
    stored
        .ctl(manager, &format!("service create --update-monitor 0s -q --name again {IMAGE}"))
        .unwrap();
    stored.ctl(manager, "service rm again").unwrap();
}

/// Contexts, join tokens and backups, which users keep outside of the nodes, still work.
fn clients_continue(stored: &mut Stored, manager: usize) {
    let new_node = stored.start_node(3, None).unwrap();
    let client_home = stored.dir.join("config");
    if client_home.exists() {
        let remote_ctl = |words: &[&str]| {
            let mut command = stored.lab.node(new_node).command(&stored.lab.programs().swarmctl)?;
            command.env("HOME", &client_home).env("XDG_CONFIG_HOME", &client_home);
            run(command.env_remove("SWARM_HOST").args(words))
        };
        let contexts = remote_ctl(&["context", "ls", "--format", "{{.Name}}"]).unwrap();
        assert!(contexts.contains("prod"), "{contexts}");
        let services = remote_ctl(&["service", "ls", "-q"]).unwrap();
        assert_eq!(services, stored.ctl(manager, "service ls -q").unwrap());
    }
    let token = stored.expected_text("join-token-worker");
    stored.ctl(new_node, &format!("join --token {} 10.97.0.1:2377", token.trim())).unwrap();
    let backup = stored.dir.join("swarm.backup");
    if !backup.exists() {
        return;
    }
    let key = stored.dir.join("key");
    std::fs::write(&key, PASSPHRASE).unwrap();
    let backup_args = format!("--key-file {} {}", key.display(), backup.display());
    stored.ctl(manager, &format!("backup verify {backup_args}")).unwrap();
    // The previous manager is lost.
    stored.lab.node_mut(manager).power_off();
    let restored = stored.start_node(5, None).unwrap();
    stored.ctl(restored, &format!("restore {backup_args}")).unwrap();
    wait_ok("the services of the backup", || stored.compare(restored, "service", "services.json"));
}

/// A second stored swarm has one locked manager, which may also have a route with a certificate.
fn locked_manager_continues(stored: &mut Stored) {
    if !stored.dir.join("locked").exists() {
        return;
    }
    let locked = stored.start_node(4, Some("locked")).unwrap();
    assert!(stored.ctl(locked, "service ls").is_err(), "the manager must be locked");
    let mut unlock = stored.lab.node(locked).ctl_command(&["unlock"]);
    let key = File::open(stored.expected("unlock-key")).unwrap();
    run(unlock.stdin(key)).unwrap();
    wait_ok("the unlocked manager", || stored.compare(locked, "service", "locked-services.json"));
    if let Ok(routes) = std::fs::read_to_string(stored.expected("routes")) {
        wait_for_text("the certificate", &routes, || {
            stored.ctl(locked, "route ls --format {{.Route}}={{.Expires}}")
        });
        // The proxy only redirects to HTTPS (308) if it can use the key of the stored certificate.
        let site = harness::site::Site::http("shop.example.com");
        let request = || site.request([10, 97, 0, 4].into(), "GET /", &[]);
        wait_for_text("its key", "308", || Ok(stored.lab.outside(request)?.status.to_string()));
    }
    // In other archives, the route has its own certificate, and its service is in a trial.
    let certificate = stored.expected("route.pem");
    if certificate.exists() {
        let site = harness::site::Site::https("shop.test", &certificate).unwrap();
        let request = || stored.lab.outside(|| site.get([10, 97, 0, 4].into(), "/", &[]));
        for side in ["stable", "candidate"] {
            wait_for_text(side, &format!("image-file\n{side}"), request);
        }
    }
}

#[test]
fn stored_state_of_earlier_versions_opens() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    if let Some(archive) = std::env::var_os(ARCHIVE_VAR) {
        return archive_opens(Path::new(&archive));
    }
    if !cfg!(target_arch = "x86_64") {
        return harness::skip("the stored images need x86-64");
    }
    let Some(programs) = harness::lab().map(|lab| lab.programs().clone()) else { return };
    // A download needs the real date.
    level12::install_restic();
    // The short run opens only the archives of these two commits: feature level 4 and the last
    // release. The crates that own the files open all archives in their own tests.
    let all = stored::archives();
    let is_in_short_run = |archive: &&PathBuf| {
        let name = archive.to_string_lossy();
        name.contains("8942fe59") || name.contains("79c27ab3")
    };
    let short_run = all.iter().filter(is_in_short_run).cloned().collect();
    for archive in short_or_long(short_run, all) {
        let time = (made_at(&archive) + DOWNTIME).duration_since(UNIX_EPOCH).unwrap();
        let mut command = Command::new(programs.node_init.with_file_name("at-time"));
        command.arg(time.as_secs().to_string()).arg(std::env::current_exe().unwrap());
        command.arg("stored_state_of_earlier_versions_opens").env(ARCHIVE_VAR, &archive);
        let finished = Finished::run(&mut command, "");
        let has_passed = finished.code == 0 && finished.output.contains(" 1 passed");
        assert!(has_passed, "{}: {}", archive.display(), finished.text());
    }
}

/// The time at which the old version printed its last output.
fn made_at(archive: &Path) -> SystemTime {
    let dir = tempfile::tempdir().unwrap();
    stored::unpack(archive, &["./expected".to_owned()], dir.path()).unwrap();
    dir.path().join("expected").metadata().unwrap().modified().unwrap()
}

fn archive_opens(archive: &Path) {
    let mut stored = Stored::unpack(harness::lab().unwrap(), archive).unwrap();
    let age = stored.expected("ca.pem").metadata().unwrap().modified().unwrap().elapsed().unwrap();
    assert!(age < 2 * DOWNTIME, "the clock is {age:?} after the date of the archive");
    let manager = stored.start_node(MANAGER_OCTET, Some("manager")).unwrap();
    let worker = stored.start_node(WORKER_OCTET, Some("worker")).unwrap();
    swarm_continues(&stored, manager, worker);
    // Only the archives of a feature level, and of later ones, have these files.
    if stored.expected("stack-history.jsonl").exists() {
        level5::histories_remain(&stored, manager);
        level5::moved_volume_is_used(&stored, manager);
        level5::backup_has_its_images(&stored, manager);
    }
    if stored.expected("containers.json").exists() {
        level4::events_remain(&stored, manager);
        level4::local_containers_continue(&stored, worker);
        level4::stack_and_job_continue(&stored, manager);
        level4::build_cache_is_used(&stored, manager);
    }
    locked_manager_continues(&mut stored);
    clients_continue(&mut stored, manager);
    if stored.dir.join("mesh-manager").exists() {
        level12::mesh_swarm_continues(&mut stored);
    }
    let mut problems = BTreeSet::new();
    for node in stored.lab.nodes() {
        let log = node.log_tail(usize::MAX);
        let is_problem = |line: &&str| PROBLEM_WORDS.iter().any(|word| line.contains(word));
        problems.extend(log.lines().filter(is_problem).map(str::to_owned));
    }
    assert!(problems.is_empty(), "{problems:#?}");
}
