//! `swarmctl build`: its sources, destinations, nodes, caches and failures, and compose files.

use std::path::PathBuf;

use anyhow::ensure;
use harness::registry::{LabRegistry, Settings};
use harness::{HostOptions, Lab, cases, wait_ok};

/// Shell functions for all scripts. `ctl` is `swarmctl` on the manager. `fails COMMAND` replaces
/// `! COMMAND`, whose result `sh -e` ignores.
const FUNCTIONS: &str = r#"
ctl() { "$CTL" -H "unix://$SOCKET" "$@"; }
fails() { if "$@"; then echo "unexpected success: $*"; exit 1; fi; }
"#;

/// Runs scripts in a directory with the build context `app`. Node 0 is the manager, and node 1 the
/// worker, whose name is `$WORKER`.
struct Shell<'a> {
    lab: &'a Lab,
    directory: PathBuf,
    /// Address of an empty registry.
    registry: String,
}

impl Shell<'_> {
    /// Runs a script after [`FUNCTIONS`]. Returns all output, as an error if the script fails.
    fn try_run(&self, script: &str) -> Result<String, String> {
        let node = self.lab.node(0);
        let mut command = std::process::Command::new("sh");
        command.args(["-ec", &format!("exec 2>&1\n{FUNCTIONS}\ncd \"$WORK\"\n{script}")]);
        command.env("CTL", &self.lab.programs().swarmctl).env("SOCKET", node.socket());
        command.env("WORK", &self.directory).env("DOCKER_CONFIG", &self.directory);
        let output = command.env("WORKER", self.lab.node(1).name()).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Runs a script that must succeed and print all `expected` texts.
    #[track_caller]
    fn run(&self, script: &str, expected: &[&str]) -> String {
        let output = self.try_run(script).unwrap_or_else(|output| panic!("{script}\n{output}"));
        let is_expected = expected.iter().all(|text| output.contains(text));
        assert!(is_expected, "{script}\nexpected {expected:?} in:\n{output}");
        output
    }
}

#[test]
fn builds_use_other_nodes_caches_and_outputs() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    let base = lab.dir().join("busybox.tar");
    std::fs::write(&base, harness::busybox::archive(&[]).unwrap()).unwrap();
    for node in lab.nodes() {
        node.ctl(&["image", "import", &base.to_string_lossy(), "busybox"]).unwrap();
    }
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    let shell = Shell { directory: lab.dir().join("user"), lab: &lab, registry: registry.host() };
    std::fs::create_dir_all(shell.directory.join("app")).unwrap();
    // `/id` is random, so two images have equal ones only if the later build has used the cache.
    let dockerfile = "FROM busybox AS first\nRUN cat /proc/sys/kernel/random/uuid >/id\n\
        FROM busybox\nCOPY --from=first /id /\nCOPY f /\nCMD [\"sleep\", \"1000\"]\n";
    std::fs::write(shell.directory.join("app/Dockerfile"), dockerfile).unwrap();
    // The initial build leaves its image ID in `first-id`, and its files in `out`.
    let script =
        "echo one >app/f; ctl build -t app:1 --iidfile first-id app; ctl build -q -o out app";
    shell.run(script, &["Successfully tagged app:1"]);
    // The order matters: early cases rely on the initial cache, and the last one changes `app/f`.
    cases!(
        &shell,
        [
            archive_is_a_context,
            results_are_written_as_files_and_archives,
            progress_is_printed_as_json,
            copy_of_directories_by_pattern_gets_a_hint,
            check_fails_with_its_warnings,
            other_node_uses_the_cache_of_the_manager,
            base_images_come_from_other_nodes,
            constraints_select_the_node,
            other_node_refuses_insecure_steps,
            exported_cache_replaces_the_pruned_one,
            disk_usage_includes_the_cache,
            pushed_image_contains_its_cache,
            image_is_pushed_for_several_platforms,
            failed_step_shows_its_output_and_line,
            failed_step_opens_a_shell,
            steps_reach_the_ssh_agent,
            compose_files_build_their_images,
        ]
    );
}

fn archive_is_a_context(shell: &Shell) {
    shell.run("tar czf app.tgz -C app .; test $(ctl build -q - <app.tgz) = $(cat first-id)", &[]);
}

fn results_are_written_as_files_and_archives(shell: &Shell) {
    let script =
        "tar czf context.tgz -C app .; ctl build -o files -o type=oci,dest=image.tar context.tgz
        cat files/f; ctl image load -i image.tar";
    shell.run(script, &["one"]);
    shell.run("ctl build -q -o - app | tar xO f", &["one"]);
}

fn progress_is_printed_as_json(shell: &Shell) {
    let expected = [r#"{"vertexes":[{"digest":"sha256:"#, r#""cached":true"#];
    shell.run("ctl build --progress rawjson app", &expected);
}

fn copy_of_directories_by_pattern_gets_a_hint(shell: &Shell) {
    let script = "mkdir app/d; printf 'FROM scratch\\nCOPY d* /' | ctl build -f - app";
    shell.run(script, &["COPY --parents keeps"]);
}

fn check_fails_with_its_warnings(shell: &Shell) {
    let script = "echo 'FROM busybox AS B' | fails ctl build --check -";
    shell.run(script, &["WARNING: StageNameCasing", "1 | >>> FROM busybox AS B"]);
}

fn other_node_uses_the_cache_of_the_manager(shell: &Shell) {
    let manager = shell.lab.node(0).name();
    let build = format!("ctl build --node $WORKER --cache-from type=node,name={manager} -t app:2");
    shell.run(&format!("{build} -o same app; cmp same/id out/id"), &[]);
    shell.lab.node(1).ctl(&["image", "inspect", "app:2"]).unwrap();
}

fn base_images_come_from_other_nodes(shell: &Shell) {
    let script = r"mkdir empty
        for version in 1 2; do
            printf 'FROM busybox\nRUN echo %s >/base' $version | ctl build -t localhost/base:1 -
            printf 'FROM localhost/base:1\nRUN grep %s /base' $version |
                ctl build --node $WORKER -t localhost/child:1 -f - empty
        done
        echo 'FROM localhost/child:1' | ctl build -";
    shell.run(script, &[]);
}

fn constraints_select_the_node(shell: &Shell) {
    let script = "ctl build --constraint node.role==worker --no-cache -o other app
        fails cmp other/id out/id";
    shell.run(script, &[&format!("Building on node {}", shell.lab.node(1).name())]);
    shell.run("fails ctl build --constraint node.labels.a==b app", &["no active node"]);
}

fn other_node_refuses_insecure_steps(shell: &Shell) {
    let script = "fails ctl build --node $WORKER --allow security.insecure app";
    shell.run(script, &["only allowed on the socket"]);
}

fn exported_cache_replaces_the_pruned_one(shell: &Shell) {
    let cache = format!("{}/cache:1", shell.registry);
    // The script's first build warns, because the cache to import does not exist yet.
    for (to, from) in [("type=local,dest=cache", "type=local,src=cache"), (&cache, &cache)] {
        let script = format!(
            "ctl build --iidfile before --cache-from {from} --cache-to {to} app
            ctl builder prune -f
            ctl build --iidfile after --cache-from {from} app; cmp before after"
        );
        shell.run(&script, &["warning: ", "Total reclaimed space"]);
    }
}

fn disk_usage_includes_the_cache(shell: &Shell) {
    shell.run("ctl system df --format '{{.Type}}'", &["Build Cache"]);
}

fn pushed_image_contains_its_cache(shell: &Shell) {
    let image = format!("{}/app:1", shell.registry);
    let script = format!(
        "ctl build --push --cache-to type=inline -t {image} app
        ctl build --node $WORKER --cache-from {image} app"
    );
    shell.run(&script, &["push ", "import the cache"]);
}

fn image_is_pushed_for_several_platforms(shell: &Shell) {
    let registry = &shell.registry;
    // The second build finds its base for both platforms in the registry.
    let script = format!(
        "printf 'FROM scratch\\nARG TARGETARCH\\nCOPY f /$TARGETARCH' |
            ctl build -f - --platform linux/amd64,linux/riscv64 --push -t {registry}/both:1 app
        echo 'FROM {registry}/both:1' | ctl build --platform linux/riscv64 -o foreign -
        cat foreign/riscv64"
    );
    shell.run(&script, &["one"]);
}

fn write_failing_dockerfile(shell: &Shell) {
    let dockerfile = "FROM busybox\nENV A=variable\nRUN echo file >/left && echo reason && false\n";
    std::fs::write(shell.directory.join("failing"), dockerfile).unwrap();
}

fn failed_step_shows_its_output_and_line(shell: &Shell) {
    write_failing_dockerfile(shell);
    shell.run("fails ctl build -q -f failing app", &["reason", "failing:3", "exit code: 1"]);
}

fn failed_step_opens_a_shell(shell: &Shell) {
    write_failing_dockerfile(shell);
    let script =
        "echo 'echo $A $(cat /left)' | fails ctl build --node $WORKER --shell -f failing app";
    shell.run(script, &["variable file", "exit code: 1"]);
}

fn steps_reach_the_ssh_agent(shell: &Shell) {
    if !harness::has_program("ssh-agent") {
        return harness::missing("SSH agents need OpenSSH");
    }
    // The image has no `ssh-add`, so the step runs a copy of the host's through its dynamic loader.
    let script = "ssh-keygen -q -t ed25519 -N '' -C key-of-the-user -f key
        mkdir ssh; add=$(command -v ssh-add); cp $add $(ldd $add | grep -o '/[^ ]*') ssh
        printf 'FROM busybox\\nRUN --mount=type=ssh,required --mount=target=/c ' >ssh/Dockerfile
        echo '/c/ld-* --library-path /c /c/ssh-add -l' >>ssh/Dockerfile
        fails ctl build ssh; ctl build --node $WORKER --ssh default=key ssh";
    shell.run(script, &["use `--ssh default`", "key-of-the-user"]);
}

fn compose_files_build_their_images(shell: &Shell) {
    let compose_file = "name: shop
services:
  web:
    build: {context: app, secrets: [token]}
    network_mode: none
    stop_signal: SIGKILL
    deploy: {placement: {constraints: [node.role==worker]}}
secrets:
  token: {file: first-id}
";
    std::fs::write(shell.directory.join("compose.yaml"), compose_file).unwrap();
    for version in ["two", "three"] {
        let script = format!("echo {version} >app/f; ctl stack deploy --detach");
        shell.run(&script, &["Building shop-web"]);
        wait_ok("the new image runs", || {
            let output = shell.try_run("ctl exec shop_web cat /f").map_err(anyhow::Error::msg)?;
            ensure!(output.trim() == version, output);
            Ok(())
        });
    }
    shell.run("ctl stack plan", &["shop_web: unchanged"]);
    let script = "echo planned >app/f; ctl stack plan";
    let plan = shell.run(script, &["shop_web: updated", "(new build)", "1 start"]);
    assert!(!plan.contains("Labels"), "{plan}");
    assert_eq!(shell.run("ctl secret ls -q", &[]), "", "the swarm must not get the secret");
    // Without its placement on the worker, the same file also runs as a local application.
    let script = "sed -i /deploy/d compose.yaml; echo four >app/f
        ctl compose up -d; ctl compose exec web cat /f";
    shell.run(script, &["four"]);
}

#[test]
fn builds_do_not_fill_the_disk() {
    let host = HostOptions { state_disk_mib: Some(256), ..HostOptions::default() };
    let Some(mut lab) = harness::lab_on(host, &[]) else { return };
    lab.form_swarm(1, 0).unwrap();
    let node = lab.node(0);
    let path = lab.dir().join("context");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("base.tar"), harness::busybox::archive(&[]).unwrap()).unwrap();
    let build = |program: &str| {
        let dockerfile = format!("FROM scratch\nADD base.tar /\nRUN {program}");
        std::fs::write(path.join("Dockerfile"), dockerfile).unwrap();
        node.ctl(&["build", &path.to_string_lossy()])
    };
    let error = build("cat /dev/zero >/large; sleep 1000").unwrap_err();
    assert!(format!("{error:#}").contains("disk is nearly full"), "{error:#}");
    wait_ok("the next build", || build("true"));
}
