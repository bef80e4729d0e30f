//! The containers, volumes and networks that changes of an application must keep or replace.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use harness::{Node, wait_until};
use rustix::process::{Pid, Signal};

/// Runs `swarmctl compose` for the project `app`, and inspects the results.
pub(super) struct User<'a> {
    pub(super) node: &'a Node,
    pub(super) directory: &'a Path,
}

impl User<'_> {
    /// Writes `compose.yaml`, with `text` after `services:`. The YAML alias `*box` has the settings
    /// of a container that runs until it is stopped.
    pub(super) fn write(&self, text: &str) {
        let start = "name: app\nx-box: &box {image: 'box:1', stop_signal: KILL}\nservices:";
        let text = [start, text].concat();
        std::fs::write(self.directory.join("compose.yaml"), text).unwrap();
    }

    /// Runs `swarmctl compose` with these words, and returns all that it printed.
    pub(super) fn succeeds(&self, words: &str) -> String {
        let (is_success, text) = super::run(self.node, self.directory, words);
        assert!(is_success, "{words}: {text}");
        text
    }

    pub(super) fn fails(&self, words: &str) -> String {
        let (is_success, text) = super::run(self.node, self.directory, words);
        assert!(!is_success, "{words}: {text}");
        text
    }

    /// The sorted words of the output of `swarmctl`.
    pub(super) fn ctl(&self, words: &str) -> String {
        let text = self.node.run(words);
        let mut words: Vec<&str> = text.split_whitespace().collect();
        words.sort_unstable();
        words.join(" ")
    }

    pub(super) fn names(&self) -> String {
        self.ctl("ps --all --format {{.Names}}")
    }

    /// Name, ID and state of all containers. The ID changes if a container is replaced.
    pub(super) fn states(&self) -> String {
        self.ctl("ps --all --format {{.Names}}/{{.ID}}/{{.State}}")
    }

    pub(super) fn clear(&self) {
        self.succeeds("--profile * down --volumes --remove-orphans");
        assert_eq!(self.names(), "");
    }
}

/// Imports `box:1`, which has an anonymous volume at `/own`, and runs all checks. The first three
/// share the container `db`.
pub(super) fn check(node: &Node, directory: &Path) {
    let archive = directory.join("box.tar");
    std::fs::write(&archive, harness::busybox::archive(&[]).unwrap()).unwrap();
    let changes = ["--change", "CMD [\"sleep\", \"999\"]", "--change", "VOLUME /own"];
    let archive = archive.to_str().unwrap();
    node.ctl(&[&["image", "import"], &changes[..], &[archive, "box:1"]].concat()).unwrap();
    let user = User { node, directory };
    up_keeps_what_it_cannot_replace(&user);
    up_keeps_data_and_drops_mounts(&user);
    up_recovers_from_an_interruption(&user);
    containers_without_data_return_after_a_failure(&user);
    orphan_without_its_name_does_not_block_the_next_up(&user);
    up_completes_its_step_despite_signals_and_other_commands(&user);
    dependents_follow_their_dependency(&user);
    deletions_keep_what_is_not_named(&user);
    super::daily::check(&user);
    projects_with_capitals_keep_their_volumes(&user);
}

fn up_keeps_what_it_cannot_replace(user: &User) {
    let file = |settings: &str| {
        format!(
            "
  db: {{<<: *box, {settings}}}
volumes: {{gone: {{external: true}}}}
networks: {{gone: {{external: true}}}}"
        )
    };
    user.write(&file("volumes: [/data]"));
    user.succeeds("up -d");
    let before = (user.states(), user.ctl("volume ls -q"));
    for (settings, problem) in [
        ("image: 'box:typo', pull_policy: never", "box:typo"),
        ("mem_limit: 1k", "memory"),
        ("volumes: ['gone:/gone']", "volume \"gone\""),
        ("networks: [gone]", "network \"gone\""),
        (
            "volumes: [{type: bind, source: /gone, target: /a, bind: {create_host_path: false}}]",
            "/gone",
        ),
        ("command: /typo, volumes: [/data, /more]", "/typo"),
    ] {
        user.write(&file(settings));
        let text = user.fails("up -d");
        assert!(text.contains(problem), "{text}");
        assert_eq!((user.states(), user.ctl("volume ls -q")), before, "{text}");
    }
}

fn up_keeps_data_and_drops_mounts(user: &User) {
    std::fs::write(user.directory.join("dump"), "rows\n").unwrap();
    let dump = std::fs::File::open(user.directory.join("dump")).unwrap();
    let mut restore =
        super::command(user.node, user.directory, "exec -T db busybox tee /data/f /own/f");
    assert_eq!(restore.stdin(dump).output().unwrap().stdout, b"rows\n");
    user.write("\n  db: {<<: *box, volumes: [/data, 'named:/named:ro']}\nvolumes: {named: }");
    user.succeeds("up -d");
    user.write("\n  db: {<<: *box, volumes: [/data]}");
    user.succeeds("up -d");
    assert_eq!(user.succeeds("exec db cat /data/f /own/f"), "rows\nrows\n");
    user.fails("exec db ls /named");
    user.ctl("volume rm app_named");
}

fn up_recovers_from_an_interruption(user: &User) {
    let before = user.states();
    // Imitate an `up` that was interrupted while it replaced the container.
    user.ctl("container rename app-db-1 app-db-1.replaced");
    user.ctl("stop app-db-1.replaced");
    let labels = "-l com.docker.compose.project=app -l com.docker.compose.service=db";
    user.ctl(&format!("create --name app-db-1.replacement {labels} busybox:1"));
    user.succeeds("up -d");
    assert_eq!(user.states(), before);
    user.clear();
    assert_eq!(user.ctl("volume ls -q"), "");
}

fn containers_without_data_return_after_a_failure(user: &User) {
    let plain = "<<: *box, image: 'busybox:1', entrypoint: [/bin/busybox, sleep, '999']";
    let typo = "<<: *box, image: 'busybox:1', entrypoint: /typo";
    let sidecar = "network_mode: 'service:vpn'";
    user.write(&format!("\n  vpn: {{{plain}}}\n  web: {{{plain}, {sidecar}}}"));
    user.succeeds("up -d");
    let before = user.states();
    for services in [
        // The new `web` fails. The old one needs the namespace of the old `vpn`, so both return.
        format!("\n  vpn: {{{plain}, environment: [A=B]}}\n  web: {{{typo}, {sidecar}}}"),
        format!("\n  renamed: {{{typo}}}"),
    ] {
        user.write(&services);
        let text = user.fails("up -d --remove-orphans");
        assert_eq!(user.states(), before, "{text}");
    }
    user.write(&format!("\n  vpn: {{{plain}, container_name: other}}"));
    user.succeeds("up -d --remove-orphans");
    assert_eq!(user.names(), "other");
    user.clear();
}

fn orphan_without_its_name_does_not_block_the_next_up(user: &User) {
    let shared = "{<<: *box, image: 'busybox:1', entrypoint: [/bin/busybox, sleep, '999'], container_name: shared}";
    user.write(&format!("\n  old: {shared}"));
    user.succeeds("up -d");

    let typo = "typo: {<<: *box, image: 'busybox:1', entrypoint: /typo, depends_on: [new]}";
    user.write(&format!("\n  new: {shared}\n  {typo}"));
    let text = user.fails("up -d --remove-orphans");
    assert!(text.contains("stays stopped as shared."), "{text}");
    user.write(&format!("\n  new: {shared}"));
    user.succeeds("up -d --force-recreate");
    assert!(user.names().starts_with("shared shared."));
    user.succeeds("up -d --remove-orphans");
    assert_eq!(user.names(), "shared");
    user.clear();
}

fn up_completes_its_step_despite_signals_and_other_commands(user: &User) {
    // The container ignores its stop signal, so `up` waits until the test kills it.
    let slow = "stop_signal: WINCH, stop_grace_period: 5m";
    let job = "job: {<<: *box, network_mode: none, profiles: [jobs]}";
    user.write(&format!("\n  web: {{<<: *box, {slow}}}\n  {job}"));
    user.succeeds("up -d");
    user.write(&format!("\n  web: {{<<: *box, environment: [A=new]}}\n  {job}"));
    let start = |words| {
        let mut command = super::command(user.node, user.directory, words);
        command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut up = start("up -d");
    // `up` renames the old container to `NAME.replaced` while it replaces it.
    wait_until("the stop", || Ok(user.names().contains(".replaced")));
    rustix::process::kill_process(Pid::from_child(&up), Signal::TERM).unwrap();
    // A second command must wait until `up`, which defers the signal, has completed the step.
    let mut run = start("run --rm job true");
    let mut notes = BufReader::new(run.stderr.take().unwrap()).lines();
    assert!(notes.any(|line| line.unwrap().contains("Waiting for another")));
    user.ctl("kill app-web-1.replaced");
    assert!(up.wait().unwrap().success() && run.wait().unwrap().success());
    assert!(user.succeeds("exec web busybox env").contains("A=new"));
    assert_eq!(user.names(), "app-web-1");
    user.clear();
}

fn dependents_follow_their_dependency(user: &User) {
    let write = |region: &str, command: &str| {
        user.write(&format!(
            "
  vpn: {{<<: *box, environment: [REGION={region}]}}
  web: {{<<: *box, network_mode: 'service:vpn', command: {command}}}
  files: {{<<: *box, network_mode: none, volumes_from: [vpn]}}
  linked: {{<<: *box, links: [vpn]}}
  client: {{<<: *box, network_mode: none, depends_on: {{vpn: {{condition: service_started, restart: true}}}}}}
  other: {{<<: *box, network_mode: none, depends_on: [vpn]}}"
        ));
    };
    let names_between = |text: &str, start: &str, end: &str| {
        let lines = text.lines();
        let names = lines.filter_map(|line| line.strip_prefix(start)?.strip_suffix(end));
        names.collect::<Vec<_>>().join(" ")
    };
    let replaced = |text: &str| names_between(text, "Replacing container app-", "-1");
    let restarted = |text: &str| names_between(text, "Container app-", "-1 restarted");
    let assert_connected = || {
        let namespace = |name| user.ctl(&format!("exec app-{name}-1 readlink /proc/1/ns/net"));
        assert_eq!(namespace("web"), namespace("vpn"));
    };
    write("north", "sleep 999");
    user.succeeds("up -d");
    write("south", "sleep 999");
    let text = user.succeeds("up -d vpn");
    assert_eq!(replaced(&text), "vpn web files linked", "{text}");
    assert_eq!(restarted(&text), "client", "{text}");
    assert_connected();
    let text = user.succeeds("up -d");
    assert_eq!(text.matches("is up to date").count(), 6, "{text}");
    let text = user.succeeds("restart vpn");
    assert_eq!(restarted(&text), "vpn web linked client", "{text}");

    // The new `web` fails. `vpn` is not rolled back, because its new version has used the volume.
    write("east", "/typo");
    let text = user.fails("up -d");
    assert!(text.contains("app-web-1 is down"), "{text}");
    assert!(user.succeeds("exec vpn busybox env").contains("=east"));
    write("east", "sleep 999");
    user.succeeds("up -d");
    assert_connected();

    // `run --rm` must keep the volume that it shares with `vpn`; the second `ls` shows that.
    user.ctl("stop app-files-1");
    user.succeeds("run --rm --no-deps files touch /own/kept");
    user.ctl("stop app-vpn-1");
    assert_eq!(user.succeeds("run --rm --no-deps files ls /own"), "kept\n");
    assert_eq!(user.succeeds("run --rm --no-deps files ls /own"), "kept\n");
    user.clear();
}

fn deletions_keep_what_is_not_named(user: &User) {
    let archive = "archive: {<<: *box, profiles: [old], volumes: ['letters:/l'], configs: [text]}";
    let write = |services: &str, db: &str| {
        user.write(&format!(
            "\n  {archive}\n  {services}\nconfigs: {{text: {{content: text}}}}
volumes: {{cache: , letters: , left: , db: {db}}}"
        ));
    };
    let web = "web: {<<: *box, volumes: ['cache:/c', 'db:/d']}";
    let gone = "gone: {<<: *box, volumes: ['left:/l']}";
    write(&format!("{web}\n  {gone}"), "{}");
    user.succeeds("--profile old up -d");
    user.ctl("create --name foreign -l com.docker.compose.project=other busybox:1");
    let project_volumes = || user.ctl("volume ls -q --filter label=com.docker.compose.project");
    let volumes = user.ctl("volume ls -q");
    write(web, "{external: true, name: app_db}");

    let before = user.states();
    user.succeeds("run --rm web true");
    assert_eq!((user.states(), user.ctl("volume ls -q")), (before, volumes.clone()), "run --rm");

    assert!(user.succeeds("down").contains("app-gone-1 belongs to no service"));
    assert_eq!(user.names(), "app-archive-1 app-gone-1 foreign", "down");
    assert_eq!(user.ctl("volume ls -q"), volumes, "down");
    // The container of the inactive profile can restart, so `down` has kept its network and config.
    user.ctl("restart app-archive-1");

    user.succeeds("down --volumes");
    assert_eq!(project_volumes(), "app_db app_left app_letters", "down --volumes");
    let volumes = user.ctl("volume ls -q");
    user.succeeds("down --volumes --remove-orphans");
    assert_eq!(user.names(), "app-archive-1 foreign", "down --remove-orphans");
    assert_eq!(user.ctl("volume ls -q"), volumes, "down --remove-orphans");

    write(gone, "{}");
    user.succeeds("up -d");
    write("renamed: {<<: *box, image: 'box:typo', pull_policy: never}", "{}");
    user.fails("up -d --remove-orphans");
    assert_eq!(user.names(), "app-archive-1 app-gone-1 foreign", "a failed up");
    write("renamed: {<<: *box, container_name: app-gone-1}", "{}");
    user.succeeds("up -d --remove-orphans");
    user.succeeds("exec renamed true");
    assert_eq!(user.names(), "app-archive-1 app-gone-1 foreign", "up --remove-orphans");

    user.write(" invalid");
    user.fails("-p app down --volumes");
    assert_eq!(project_volumes(), "app_db app_left app_letters", "invalid files");
    std::fs::remove_file(user.directory.join("compose.yaml")).unwrap();
    user.succeeds("-p app down --volumes");
    assert_eq!((user.names(), project_volumes()), ("foreign".to_owned(), String::new()));
    user.ctl("rm foreign");
}

fn projects_with_capitals_keep_their_volumes(user: &User) {
    user.write("\n  db: {<<: *box, network_mode: none, volumes: ['db:/d']}\nvolumes: {db: }");
    let mounted = || {
        user.succeeds("-p MyApp up -d");
        let mounts = user.ctl("ps --no-trunc --format {{.Names}}:{{.Mounts}}");
        user.succeeds("-p MyApp down");
        mounts.split(',').next().unwrap().to_owned()
    };
    assert_eq!(mounted(), "myapp-db-1:myapp_db");
    // Earlier releases kept the capitals. If such a volume exists, the project keeps that spelling.
    user.ctl("volume create --label com.docker.compose.project=MyApp MyApp_db");
    assert_eq!(mounted(), "MyApp-db-1:MyApp_db");
}
