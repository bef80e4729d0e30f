//! A first deployment beside the data of dockerd. The test writes the files that dockerd 28 keeps.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;
use harness::{Finished, Lab, wait_ok};
use serde_json::json;

use super::{DEPLOY, Running};
use crate::operation::laptop::Laptop;

const COMPOSE: &str = "
name: blog
services:
  web:
    image: busybox:1
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 0s}}
    volumes: ['db:/db', /unnamed, './my uploads:/uploads', './conf:/conf', './key:/key']
volumes: {db: {}}
";

/// Like dockerd, it locks the database of its volumes.
const DOCKERD: &str = "exec 3< \"$2/volumes/metadata.db\"; flock 3; sleep 100000; exit";
const DOCKER: &str = r#"case $1 in
stop) sed -i 's/"Running":true/"Running":false/' ROOT/containers/c1/config.v2.json ;;
update) sed -i s/always/unless-stopped/ ROOT/containers/c1/hostconfig.json ;;
esac"#;

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn write_script(path: &Path, script: &str) {
    write(path, &format!("#!/bin/sh\n{script}\n"));
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Gives the worker a running container, whose data belongs to user 33. Returns the data root.
fn start_docker(lab: &Lab) -> PathBuf {
    let root = lab.dir().join("docker");
    let project = lab.dir().join("server's project");
    let unnamed = "ab".repeat(32);
    let volume_file = |name: &str| root.join(format!("volumes/{name}/_data/file"));
    for (path, text) in [
        (volume_file("blog_db"), "rows\n"),
        (volume_file(&unnamed), "cache\n"),
        (project.join("my uploads/file"), "photo\n"),
        (project.join("conf/file"), "settings\n"),
        (project.join("key"), "key\n"),
    ] {
        write(&path, text);
        chown(&path, Some(33), Some(33)).unwrap();
    }
    let volume =
        |name: &str| json!({"Type": "volume", "Driver": "local", "Name": name, "RW": true});
    let bind = |name: &str| json!({"Type": "bind", "Source": project.join(name), "RW": true});
    let container = json!({
        "ID": "c1",
        "Name": "/blog-web-1",
        "State": {"Running": true, "Pid": 95, "StartedAt": "2001-01-01T00:00:00.175494808Z"},
        "Config": {"Labels": {
            "com.docker.compose.project": "blog",
            "com.docker.compose.service": "web",
            "com.docker.compose.container-number": "1",
        }},
        "MountPoints": {
            "/db": volume("blog_db"),
            "/unnamed": volume(&unnamed),
            "/uploads": bind("my uploads"),
            "/conf": bind("conf"),
            "/key": bind("key"),
        },
    });
    write(&root.join("containers/c1/config.v2.json"), &container.to_string());
    write(&root.join("containers/c1/hostconfig.json"), r#"{"RestartPolicy":{"Name":"always"}}"#);
    write(&root.join("volumes/metadata.db"), "");
    let dockerd = lab.dir().join("dockerd");
    write_script(&dockerd, DOCKERD);
    lab.node(1).launch(&dockerd, &["--data-root".to_owned(), root.display().to_string()]).unwrap();
    root
}

/// The commands in the warning of a plan.
fn commands(laptop: &Laptop) -> Vec<String> {
    let errors = laptop.finish("deploy --plan").errors;
    errors.lines().filter_map(|line| line.strip_prefix("  ")).map(str::to_owned).collect()
}

#[track_caller]
fn paste(laptop: &Laptop, commands: &[String]) {
    let pasted =
        Finished::run(laptop.command(Path::new("sh")).arg("-ec").arg(commands.join("\n")), "");
    assert!(pasted.code == 0 && !pasted.errors.contains("warning"), "{}", pasted.text());
}

#[test]
fn printed_commands_bring_the_data_of_docker() {
    if !has_controllers(&[Controller::Memory]) || !harness::has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let root = start_docker(&lab);
    let laptop = Laptop::of_operator(&lab, "laptop");
    let programs = laptop.dir.with_extension("bin");
    write_script(&programs.join("ssh"), "shift; exec sh -c \"$*\"");
    write_script(&programs.join("docker"), &DOCKER.replace("ROOT", root.to_str().unwrap()));
    laptop.write("compose.yaml", COMPOSE);
    laptop.write("conf/file", "settings\n");
    laptop.write("my uploads/.gitkeep", "");
    let printed = wait_ok("dockerd to run", || {
        let printed = commands(&laptop);
        anyhow::ensure!(printed.len() == 6, "{printed:#?}");
        Ok(printed)
    });
    laptop.refuses(DEPLOY, "nothing was deployed");

    let import = format!("volume import --node {} --from-docker copy", lab.node(1).name());
    laptop.refuses(&format!("{import} blog_db"), "run `docker stop blog-web-1`");
    laptop.refuses(&format!("{import} ../blog_db"), "Docker has no plain volume");
    laptop.refuses(&format!("{import} /missing"), "cannot read the directory");
    let deployer = Laptop::of_deployer(&lab, "ci", "--stack blog --allow image=busybox");
    deployer.write("compose.yaml", COMPOSE);
    let plan = deployer.finish("deploy --plan");
    assert!(plan.code == 0 && !plan.text().contains("Docker"), "{}", plan.text());
    deployer.refuses(&format!("{import} blog_db"), "deployer");

    paste(&laptop, &printed);
    laptop.refuses(&format!("{import} /"), "contains the volumes of swarmd");
    // Docker's container has run again since the import.
    let config = root.join("containers/c1/config.v2.json");
    let now = Finished::run(Command::new("date").args(["-u", "+%FT%T.%NZ"]), "").output;
    let stopped = fs::read_to_string(&config).unwrap();
    write(&config, &stopped.replace("2001-01-01T00:00:00.175494808Z", now.trim()));
    let again = commands(&laptop);
    assert!(again.len() == 3 && again.iter().all(|line| line.contains("--replace")), "{again:#?}");
    paste(&laptop, &again);

    let deployed = laptop.finish(DEPLOY);
    assert!(deployed.code == 0 && !deployed.text().contains("warning"), "{}", deployed.text());
    assert_eq!(Running::wait(lab.node(0), "blog", 1).node, lab.node(1).name());
    let script =
        "set -- /db/file /unnamed/file /uploads/file /key; cat $@ /conf/file; stat -c %u $@";
    let seen = lab.node(0).ctl(&["exec", "blog_web.1", "busybox", "sh", "-ec", script]).unwrap();
    assert_eq!(seen, "rows\ncache\nphoto\nkey\nsettings\n33\n33\n33\n33\n");
    assert_eq!(fs::read_to_string(root.join("volumes/blog_db/_data/file")).unwrap(), "rows\n");
}
