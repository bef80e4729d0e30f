//! The commands that a user knows from the last release raise no feature level in this version, so
//! the release can be installed again.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use harness::image::{ImageRecipe, write_example_image};
use harness::registry::{Auth, LabRegistry, Settings};
use harness::{Finished, Lab, wait_ok, words};

use super::{MANAGER, MANAGERS, WORKERS, install, old_swarm};

const COMPOSE: &str = r#"
services:
  app:
    build: .
    command: [busybox, sleep, "100000"]
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 0s}, rollback_config: {monitor: 0s}}
"#;

/// Runs the `swarmctl` of the manager's version outside of the swarm, in the user's project. Without
/// `--context`, it uses the manager's socket.
#[track_caller]
fn user(lab: &Lab, line: &str, input: &str) {
    let mut command = lab.node(MANAGER).ctl_command(&[]);
    if line.starts_with("--context") {
        command = Command::new(command.get_program());
    }
    command.env_clear().env("HOME", lab.dir().join("home")).current_dir(lab.dir().join("project"));
    let finished = lab.outside(|| Ok(Finished::run(command.args(words(line)), input))).unwrap();
    assert_eq!(finished.code, 0, "{line}: {}", finished.text());
}

/// Deploys images with this number: built and loaded ones, and ones that need each kind of login.
fn deploy(lab: &Lab, registry: &LabRegistry, number: u8) {
    let run = |line: &str| user(lab, line, "");
    fs::write(lab.dir().join("project/number"), number.to_string()).unwrap();
    run("stack deploy --wait -q own");
    run("--context ci stack deploy --wait -q team");
    run(&format!("--context ci stack deploy --wait -q preview-{number}"));

    let archive = |kind: &str| {
        let path = lab.dir().join(format!("{kind}.tar"));
        write_example_image(&lab.programs().web, &format!("{kind}{number}"), &path).unwrap();
        path
    };
    let create = |kind: &str, arguments: &str| {
        run(&format!("service create -q --update-monitor 0s --name {kind}{number} {arguments}"));
    };
    run(&format!("image load {}", archive("loaded").display()));
    create("loaded", &format!("web:loaded{number}"));
    let login = format!("login -u alice --password-stdin {}", registry.host());
    user(lab, &login, "secret");
    let image = registry.add(&format!("sent:{number}"), &archive("sent")).unwrap();
    create("sent", &format!("--with-registry-auth {image}"));
    user(lab, &format!("registry {login}"), "secret");
    create("shared", &registry.add(&format!("shared:{number}"), &archive("shared")).unwrap());
    wait_for_stacks(lab, number);
}

fn wait_for_stacks(lab: &Lab, number: u8) {
    for service in ["own_app", "team_app"] {
        let line = format!("exec {service} busybox cat /number");
        lab.node(MANAGER).wait_output(&line, &number.to_string());
    }
}

fn running_tasks(lab: &Lab) -> Vec<String> {
    let manager = lab.node(MANAGER);
    let listed = wait_ok("the tasks", || {
        let services = manager.try_run("service ls -q")?;
        manager.try_run(&format!("service ps -q -f desired-state=running {services}"))
    });
    let mut tasks: Vec<String> = listed.lines().map(str::to_owned).collect();
    tasks.sort();
    tasks
}

#[test]
fn release_returns_after_ordinary_use_of_this_version() {
    let Some((mut lab, old, new)) = old_swarm() else { return };
    // A restart of a daemon must not replace its tasks, however slow the machine is.
    lab.node(MANAGER).run("update --replace-after 2m --disconnect-grace 3m");
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let settings = Settings { auth: Auth::Bearer, ..Settings::default() };
    let registry = LabRegistry::start(&lab, settings).unwrap();
    let project = lab.dir().join("project");
    fs::create_dir(&project).unwrap();
    fs::write(project.join("compose.yaml"), COMPOSE).unwrap();
    fs::write(project.join("Dockerfile"), "FROM busybox:1\nCOPY number /\n").unwrap();
    let grants = "--stack team --stack preview-* --allow image=busybox";
    user(&lab, &format!("client create --role deployer {grants} -o ../ci.context ci"), "");
    user(&lab, "context import ci ../ci.context", "");
    deploy(&lab, &registry, 1);

    let install_all = |lab: &mut Lab, programs| {
        let before = running_tasks(lab);
        for node in 0..MANAGERS + WORKERS {
            install(lab, node, programs);
        }
        // Each manager must have applied all that the other version has stored.
        for manager in 0..MANAGERS {
            let label = format!("node update --label-add seen={manager} n1");
            wait_ok("a write", || lab.node(manager).try_run(&label));
        }
        assert_eq!(running_tasks(lab), before, "no task is replaced");
    };
    install_all(&mut lab, &new);
    deploy(&lab, &registry, 2);
    install_all(&mut lab, &old);
    wait_for_stacks(&lab, 2);
    user(&lab, "stack rollback --wait -q own", "");
    user(&lab, "--context ci stack rollback --wait -q team", "");
    wait_for_stacks(&lab, 1);
    stored_logins_work(&lab, &registry);
    deploy(&lab, &registry, 3);

    // After another upgrade, the records of the first one must not bring an older image back.
    install_all(&mut lab, &new);
    user(&lab, "stack deploy --no-build --wait -q own", "");
    user(&lab, "--context ci stack deploy --no-build --wait -q team", "");
    wait_for_stacks(&lab, 3);
}

/// The release uses the logins that this version has stored, for images that no node has.
fn stored_logins_work(lab: &Lab, registry: &LabRegistry) {
    let manager = lab.node(MANAGER);
    let update = |service: &str| {
        let archive = lab.dir().join("later.tar");
        write_example_image(&lab.programs().web, &format!("later-{service}"), &archive).unwrap();
        let image = registry.add(&format!("{service}:later"), &archive).unwrap();
        manager.run(&format!("service update -d --no-resolve-image --image {image} {service}"));
        let tasks = format!("service ps --format {{{{.Image}}}},{{{{.CurrentState}}}} {service}");
        wait_ok("a task with the new image", || {
            let listed = manager.try_run(&tasks)?;
            ensure!(listed.contains(":later,Running"), listed);
            Ok(())
        });
    };
    update("shared2");
    manager.run(&format!("registry logout {}", registry.host()));
    update("sent2");
}
