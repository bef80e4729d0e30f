//! The containers, volumes and networks that changes of an application must keep or replace.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use harness::{Node, wait_until};
use rustix::process::{Pid, Signal};

/// The settings of a container without a volume, unlike `*box`.
const PLAIN: &str = "<<: *box, image: 'busybox:1', entrypoint: [/bin/busybox, sleep, '999']";
/// Like [`PLAIN`], but the container cannot start.
const TYPO: &str = "<<: *box, image: 'busybox:1', entrypoint: /typo";

/// Runs `swarmctl compose` for the project `app`, and inspects the results.
pub(super) struct Project<'a> {
    pub(super) node: &'a Node,
    pub(super) directory: &'a Path,
}

impl Project<'_> {
    /// Writes `compose.yaml`, with `text` after `services:`. The YAML alias `*box` has the settings
    /// of a container that runs until it is stopped.
    pub(super) fn write(&self, text: &str) {
        let preamble = "name: app\nx-box: &box {image: 'box:1', stop_signal: KILL}\nservices:";
        std::fs::write(self.directory.join("compose.yaml"), [preamble, text].concat()).unwrap();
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

    /// The sorted words of the output of plain `swarmctl`.
    pub(super) fn sorted_output(&self, line: &str) -> String {
        let text = self.node.run(line);
        let mut words: Vec<&str> = text.split_whitespace().collect();
        words.sort_unstable();
        words.join(" ")
    }

    pub(super) fn all_names(&self) -> String {
        self.sorted_output("ps --all --format {{.Names}}")
    }

    /// Name, ID and state of all containers. The ID changes if a container is replaced.
    pub(super) fn states(&self) -> String {
        self.sorted_output("ps --all --format {{.Names}}/{{.ID}}/{{.State}}")
    }

    pub(super) fn take_down(&self) {
        self.succeeds("--profile * down --volumes --remove-orphans");
        assert_eq!(self.all_names(), "");
    }
}

/// Imports `box:1`, which has an anonymous volume at `/own`, and runs all checks. The first three
/// share the container `db`.
pub(super) fn check_changes_and_daily_commands(node: &Node, directory: &Path) {
    let archive = directory.join("box.tar");
    std::fs::write(&archive, harness::busybox::archive(&[]).unwrap()).unwrap();
    let changes = ["--change", "CMD [\"sleep\", \"999\"]", "--change", "VOLUME /own"];
    let archive_and_name = [archive.to_str().unwrap(), "box:1"];
    node.ctl(&[&["image", "import"], &changes[..], &archive_and_name].concat()).unwrap();
    let project = Project { node, directory };
    harness::cases!(
        &project,
        [
            up_keeps_what_it_cannot_replace,
            up_keeps_data_and_drops_mounts,
            up_recovers_from_an_interruption,
            containers_without_data_return_after_a_failure,
            orphan_without_its_name_does_not_block_the_next_up,
            up_completes_its_step_despite_signals_and_other_commands,
            dependents_follow_their_dependency,
            deletions_keep_what_is_not_named,
            hooks_run_around_starts_and_stops,
            super::daily::check,
            projects_with_capitals_keep_their_volumes,
        ]
    );
}

fn up_keeps_what_it_cannot_replace(project: &Project) {
    let file = |settings: &str| {
        format!(
            "
  db: {{<<: *box, {settings}}}
volumes: {{gone: {{external: true}}}}
networks: {{gone: {{external: true}}}}"
        )
    };
    project.write(&file("volumes: [/data]"));
    project.succeeds("up -d");
    let before = (project.states(), project.sorted_output("volume ls -q"));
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
        project.write(&file(settings));
        let text = project.fails("up -d");
        assert!(text.contains(problem), "{text}");
        assert_eq!((project.states(), project.sorted_output("volume ls -q")), before, "{text}");
    }
}

/// The anonymous volumes `/data` and `/own` survive each replacement of the container.
fn up_keeps_data_and_drops_mounts(project: &Project) {
    std::fs::write(project.directory.join("dump"), "rows\n").unwrap();
    let dump = std::fs::File::open(project.directory.join("dump")).unwrap();
    let mut restore =
        super::command(project.node, project.directory, "exec -T db busybox tee /data/f /own/f");
    assert_eq!(restore.stdin(dump).output().unwrap().stdout, b"rows\n");
    project.write("\n  db: {<<: *box, volumes: [/data, 'named:/named:ro']}\nvolumes: {named: }");
    project.succeeds("up -d");
    project.write("\n  db: {<<: *box, volumes: [/data]}");
    project.succeeds("up -d");
    assert_eq!(project.succeeds("exec db cat /data/f /own/f"), "rows\nrows\n");
    project.fails("exec db ls /named");
    project.node.run("volume rm app_named");
}

fn up_recovers_from_an_interruption(project: &Project) {
    let before = project.states();
    // Imitate an interrupted `up`, which gives the old and the new container these suffixes.
    project.node.run("container rename app-db-1 app-db-1.replaced");
    project.node.run("stop app-db-1.replaced");
    let labels = "-l com.docker.compose.project=app -l com.docker.compose.service=db";
    project.node.run(&format!("create --name app-db-1.replacement {labels} busybox:1"));
    project.succeeds("up -d");
    assert_eq!(project.states(), before);
    project.take_down();
    assert_eq!(project.sorted_output("volume ls -q"), "");
}

fn containers_without_data_return_after_a_failure(project: &Project) {
    let sidecar = "network_mode: 'service:vpn'";
    project.write(&format!("\n  vpn: {{{PLAIN}}}\n  web: {{{PLAIN}, {sidecar}}}"));
    project.succeeds("up -d");
    let before = project.states();
    for services in [
        // The new `web` fails. The old one needs the namespace of the old `vpn`, so both return.
        format!("\n  vpn: {{{PLAIN}, environment: [A=B]}}\n  web: {{{TYPO}, {sidecar}}}"),
        format!("\n  renamed: {{{TYPO}}}"),
    ] {
        project.write(&services);
        let text = project.fails("up -d --remove-orphans");
        assert_eq!(project.states(), before, "{text}");
    }
    project.write(&format!("\n  vpn: {{{PLAIN}, container_name: other}}"));
    project.succeeds("up -d --remove-orphans");
    assert_eq!(project.all_names(), "other");
    project.take_down();
}

fn orphan_without_its_name_does_not_block_the_next_up(project: &Project) {
    // `old` is renamed to `shared.SUFFIX` to free its name, and keeps that name after the failure.
    let shared = format!("{{{PLAIN}, container_name: shared}}");
    project.write(&format!("\n  old: {shared}"));
    project.succeeds("up -d");

    project.write(&format!("\n  new: {shared}\n  typo: {{{TYPO}, depends_on: [new]}}"));
    let text = project.fails("up -d --remove-orphans");
    assert!(text.contains("stays stopped as shared."), "{text}");
    project.write(&format!("\n  new: {shared}"));
    project.succeeds("up -d --force-recreate");
    assert!(project.all_names().starts_with("shared shared."));
    project.succeeds("up -d --remove-orphans");
    assert_eq!(project.all_names(), "shared");
    project.take_down();
}

fn up_completes_its_step_despite_signals_and_other_commands(project: &Project) {
    // The container ignores its stop signal, so `up` waits until the test kills it.
    let slow = "stop_signal: WINCH, stop_grace_period: 5m";
    let job = "job: {<<: *box, network_mode: none, profiles: [jobs]}";
    project.write(&format!("\n  web: {{<<: *box, {slow}}}\n  {job}"));
    project.succeeds("up -d");
    project.write(&format!("\n  web: {{<<: *box, environment: [A=new]}}\n  {job}"));
    let start = |words| {
        let mut command = super::command(project.node, project.directory, words);
        command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut up = start("up -d");
    // `up` renames the old container to `NAME.replaced` while it replaces it.
    wait_until("the renaming", || Ok(project.all_names().contains(".replaced")));
    rustix::process::kill_process(Pid::from_child(&up), Signal::TERM).unwrap();
    // A second command must wait until `up`, which defers the signal, has completed the step.
    let mut run = start("run --rm job true");
    let mut notes = BufReader::new(run.stderr.take().unwrap()).lines();
    assert!(notes.any(|line| line.unwrap().contains("Waiting for another")));
    project.node.run("kill app-web-1.replaced");
    assert!(up.wait().unwrap().success());
    assert!(run.wait().unwrap().success());
    assert!(project.succeeds("exec web busybox env").contains("A=new"));
    assert_eq!(project.all_names(), "app-web-1");
    project.take_down();
}

fn dependents_follow_their_dependency(project: &Project) {
    let write = |region: &str, command: &str| {
        project.write(&format!(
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
        let names = text.lines().filter_map(|line| line.strip_prefix(start)?.strip_suffix(end));
        names.collect::<Vec<_>>().join(" ")
    };
    let replaced = |text: &str| names_between(text, "Replacing container app-", "-1");
    let restarted = |text: &str| names_between(text, "Container app-", "-1 restarted");
    let assert_connected = || {
        let namespace =
            |name| project.sorted_output(&format!("exec app-{name}-1 readlink /proc/1/ns/net"));
        assert_eq!(namespace("web"), namespace("vpn"));
    };
    write("north", "sleep 999");
    project.succeeds("up -d");
    write("south", "sleep 999");
    // Services that use the container of `vpn` are replaced with it. `client` requests a restart.
    let text = project.succeeds("up -d vpn");
    assert_eq!(replaced(&text), "vpn web files linked", "{text}");
    assert_eq!(restarted(&text), "client", "{text}");
    assert_connected();
    let text = project.succeeds("up -d");
    assert_eq!(text.matches("is up to date").count(), 6, "all six services: {text}");
    let text = project.succeeds("restart vpn");
    assert_eq!(restarted(&text), "vpn web linked client", "{text}");

    // The new `web` fails. `vpn` is not rolled back, because its new version has used the volume.
    write("east", "/typo");
    let text = project.fails("up -d");
    assert!(text.contains("app-web-1 is down"), "{text}");
    assert!(project.succeeds("exec vpn busybox env").contains("=east"));
    write("east", "sleep 999");
    project.succeeds("up -d");
    assert_connected();

    // `run --rm` must keep the volume that it shares with `vpn`; the second `ls` shows that.
    project.node.run("stop app-files-1");
    project.succeeds("run --rm --no-deps files touch /own/kept");
    project.node.run("stop app-vpn-1");
    assert_eq!(project.succeeds("run --rm --no-deps files ls /own"), "kept\n");
    assert_eq!(project.succeeds("run --rm --no-deps files ls /own"), "kept\n");
    project.take_down();
}

fn deletions_keep_what_is_not_named(project: &Project) {
    let archive = "archive: {<<: *box, profiles: [old], volumes: ['letters:/l'], configs: [text]}";
    let write = |services: &str, db_volume: &str| {
        project.write(&format!(
            "\n  {archive}\n  {services}\nconfigs: {{text: {{content: text}}}}
volumes: {{cache: , letters: , left: , db: {db_volume}}}"
        ));
    };
    let web = "web: {<<: *box, volumes: ['cache:/c', 'db:/d']}";
    let gone = "gone: {<<: *box, volumes: ['left:/l']}";
    write(&format!("{web}\n  {gone}"), "{}");
    project.succeeds("--profile old up -d");
    project.node.run("create --name foreign -l com.docker.compose.project=other busybox:1");
    let project_volumes =
        || project.sorted_output("volume ls -q --filter label=com.docker.compose.project");
    let volumes = project.sorted_output("volume ls -q");
    write(web, "{external: true, name: app_db}");

    let before = project.states();
    project.succeeds("run --rm web true");
    assert_eq!(
        (project.states(), project.sorted_output("volume ls -q")),
        (before, volumes.clone()),
        "run --rm"
    );

    assert!(project.succeeds("down").contains("app-gone-1 belongs to no service"));
    assert_eq!(project.all_names(), "app-archive-1 app-gone-1 foreign", "down");
    assert_eq!(project.sorted_output("volume ls -q"), volumes, "down");
    // The container of the inactive profile can restart, so `down` has kept its network and config.
    project.node.run("restart app-archive-1");

    project.succeeds("down --volumes");
    // `app_db` is external now, and the other two belong to the orphan and the inactive profile.
    assert_eq!(project_volumes(), "app_db app_left app_letters", "down --volumes");
    let remaining_volumes = project.sorted_output("volume ls -q");
    project.succeeds("down --volumes --remove-orphans");
    assert_eq!(project.all_names(), "app-archive-1 foreign", "down --remove-orphans");
    assert_eq!(project.sorted_output("volume ls -q"), remaining_volumes, "down --remove-orphans");

    write(gone, "{}");
    project.succeeds("up -d");
    write("renamed: {<<: *box, image: 'box:typo', pull_policy: never}", "{}");
    project.fails("up -d --remove-orphans");
    assert_eq!(project.all_names(), "app-archive-1 app-gone-1 foreign", "a failed up");
    write("renamed: {<<: *box, container_name: app-gone-1}", "{}");
    project.succeeds("up -d --remove-orphans");
    project.succeeds("exec renamed true");
    assert_eq!(project.all_names(), "app-archive-1 app-gone-1 foreign", "up --remove-orphans");

    project.write(" invalid");
    project.fails("-p app down --volumes");
    assert_eq!(project_volumes(), "app_db app_left app_letters", "invalid files");
    std::fs::remove_file(project.directory.join("compose.yaml")).unwrap();
    project.succeeds("-p app down --volumes");
    assert_eq!((project.all_names(), project_volumes()), ("foreign".to_owned(), String::new()));
    project.node.run("rm foreign");
}

fn projects_with_capitals_keep_their_volumes(project: &Project) {
    project.write("\n  db: {<<: *box, network_mode: none, volumes: ['db:/d']}\nvolumes: {db: }");
    let mounted = || {
        project.succeeds("-p MyApp up -d");
        let mounts = project.sorted_output("ps --no-trunc --format {{.Names}}:{{.Mounts}}");
        project.succeeds("-p MyApp down");
        mounts.split(',').next().unwrap().to_owned() // The anonymous volume follows the comma.
    };
    assert_eq!(mounted(), "myapp-db-1:myapp_db");
    // Earlier releases kept the capitals. If such a volume exists, the project keeps that spelling.
    project.node.run("volume create --label com.docker.compose.project=MyApp MyApp_db");
    assert_eq!(mounted(), "MyApp-db-1:MyApp_db");
}

fn hooks_run_around_starts_and_stops(project: &Project) {
    let note = |word: &str| format!("[{{command: [busybox, sh, -c, 'echo {word} >>/own/log']}}]");
    let write = |pre_start: &str| {
        project.write(&format!(
            "\n  db: {{<<: *box, network_mode: none, pull_policy: daily, pre_start: {pre_start}, \
             post_start: {}, pre_stop: {}}}",
            note("started"),
            note("stops")
        ));
    };
    write(&note("init"));
    for command in ["up -d", "up -d", "stop", "start", "restart"] {
        project.succeeds(command);
    }
    let log = project.succeeds("exec db cat /own/log");
    assert_eq!(log, "init\nstarted\nstops\nstarted\nstops\nstarted\n");
    let before = project.states();
    write("[{command: [busybox, sh, -c, 'exit 3']}]");
    let text = project.fails("up -d");
    assert!(text.contains("pre_start of service db exited with code 3"), "{text}");
    assert_eq!(project.states(), before);
    project.take_down();
}
