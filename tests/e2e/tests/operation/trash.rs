//! Each way of removing a volume leaves an entry in the trash, from which the data comes back.

use std::fs;

use harness::cgroup::{Controller, has_controllers};
use harness::docker::http;
use harness::image::ImageRecipe;
use harness::{Lab, Node, wait_until};

use super::laptop::Laptop;

const STACK: &str = "\
services:
  db:
    image: busybox:1
    command: /bin/busybox sleep 1000
    stop_signal: KILL
    volumes: ['data:/data']
    deploy: {update_config: {monitor: 0s}}
volumes: {data: {}}
";

fn write_rows(node: &Node, volume: &str, rows: &str) {
    fs::write(node.state_dir().join(format!("volumes/{volume}/data/rows")), rows).unwrap();
}

fn read_rows(node: &Node, volume: &str) -> String {
    fs::read_to_string(node.state_dir().join(format!("volumes/{volume}/data/rows"))).unwrap()
}

fn call(node: &Node, line: &str) {
    assert!(http::request(node, line, "").unwrap().status < 300, "{line}");
}

/// Removes a volume of the worker in each way, and restores it through the manager.
fn check_removals(lab: &Lab) {
    let [manager, worker] = [lab.node(0), lab.node(1)];
    let file = lab.dir().join("local.yaml");
    fs::write(&file, STACK.replace("    deploy: {update_config: {monitor: 0s}}\n", "")).unwrap();
    let compose = format!("compose -p app -f {}", file.display());
    worker.run(&format!("{compose} up -d"));
    worker.run(&format!("{compose} down"));
    write_rows(worker, "app_data", "rows");
    for removal in [
        "volume rm app_data",
        "volume prune --all --force",
        "system prune --all --volumes --force",
        &format!("{compose} down --volumes"),
        "DELETE /volumes/app_data",
        "POST /v1.41/volumes/prune",
    ] {
        if removal.starts_with(char::is_uppercase) {
            call(worker, removal);
        } else {
            let errors = worker.finish(removal, "").errors;
            assert!(errors.contains("run `swarmctl volume restore "), "{removal}: {errors}");
        }
        assert_eq!(worker.run("volume ls -q"), "", "{removal}");
        let listed = manager.run("volume trash --format {{.Node}}:{{.Volume}}:{{.Reason}}");
        assert_eq!(listed, "n2:app_data:removed\n", "{removal}");
        assert_eq!(manager.run("volume restore app_data"), "app_data\n");
        assert_eq!(read_rows(worker, "app_data"), "rows");
    }

    let archive = lab.dir().join("app.tar").display().to_string();
    worker.run(&format!("volume export --output {archive} app_data"));
    write_rows(worker, "app_data", "later");
    worker.run(&format!("volume import --replace app_data {archive}"));
    worker.refuses("volume restore app_data", "use --replace");
    worker.run("volume restore --as later app_data");
    assert_eq!([read_rows(worker, "app_data"), read_rows(worker, "later")], ["rows", "later"]);

    worker.run("volume rm app_data later");
    worker.run("volume prune --all --force");
    assert!(worker.run("system df").contains("Volume Trash"));
    let ids = manager.run("volume trash -q");
    let first = ids.lines().next().unwrap();
    manager.refuses(&format!("volume trash --empty {first} typo"), "no entry \"typo\"");
    assert_eq!(manager.run(&format!("volume trash --empty {first}")), format!("{first}\n"));
    manager.refuses("volume trash --empty", "--force");
    assert_eq!(manager.run("volume trash --empty --force").lines().count(), 1);
    assert_eq!(manager.run("volume trash -q"), "");
}

/// The node that has the stack's volume.
fn home(lab: &Lab) -> &Node {
    lab.nodes().iter().find(|node| node.run("volume ls -q").contains("shop_data")).unwrap()
}

fn check_stack(lab: &Lab, shop: &Laptop) {
    let manager = lab.node(0);
    let rows = || manager.run("exec shop_db /bin/busybox cat /data/rows");
    shop.write("compose.yaml", STACK);
    shop.run("deploy -q");
    let first = home(lab);
    write_rows(first, "shop_data", "orders");
    assert!(shop.finish("stack rm --volumes shop").errors.contains("stays in the trash"));
    first.run("volume create private");
    write_rows(first, "private", "rows");
    first.run("volume rm private");
    assert_eq!(shop.run("volume trash --format {{.Volume}}"), "shop_data\n");
    shop.refuses("volume restore private", "no entry");
    shop.refuses("volume trash --empty --force", "may not call");
    shop.run("volume restore shop_data");
    shop.run("deploy -q");
    assert_eq!(rows(), "orders");

    // The user has deployed again before the restore, and the task has gone to another node.
    shop.run("stack rm --volumes shop");
    manager.run(&format!("node update --availability pause {}", first.name()));
    shop.run("deploy -q");
    manager.run(&format!("node update --availability active {}", first.name()));
    let second = home(lab);
    assert_ne!(second.name(), first.name());
    write_rows(second, "shop_data", "new orders");
    manager.refuses("volume restore shop_data", "has a newer volume");
    manager.refuses("volume restore --replace shop_data", "scale its service to 0");
    manager.run("service scale -q shop_db=0");
    manager.run("volume restore --replace shop_data");
    manager.run("service scale -q shop_db=1");
    assert_eq!(rows(), "orders");
    manager.run("volume restore --as shop_new shop_data");
    assert_eq!(read_rows(second, "shop_new"), "new orders");
}

/// A young volume without a name is kept, unless its container removes itself.
fn check_unnamed(lab: &Lab) {
    let worker = lab.node(1);
    let entries = || worker.run("volume trash --quiet");
    let before = entries();
    worker.run("run --rm --network none -v /data --entrypoint busybox busybox:1 touch /data/rows");
    let unnamed = || {
        let listed = worker.run("volume ls -q");
        listed.lines().find(|name| name.len() == 64).map(str::to_owned)
    };
    wait_until("the removal", || Ok(unnamed().is_none()));
    assert_eq!(entries(), before);

    worker.run("create --name young --network none -v /data busybox:1");
    let volume = unnamed().unwrap();
    write_rows(worker, &volume, "rows");
    worker.run("rm --volumes young");
    worker.run(&format!("volume restore --as found {volume}"));
    assert_eq!(read_rows(worker, "found"), "rows");
}

#[test]
fn every_removal_of_a_volume_can_be_undone() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    check_removals(&lab);
    // The prune has removed the image.
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let flags = "--stack shop --allow image=busybox --allow managers";
    check_stack(&lab, &Laptop::of_deployer(&lab, "shop", flags));
    check_unnamed(&lab);
}
