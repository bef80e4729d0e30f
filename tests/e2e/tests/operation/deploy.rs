//! `swarmctl deploy` sends the files of a project, and keeps the data beside them.

mod docker;
mod failures;
mod private;
mod questions;
mod saving;
mod slow;
mod sources;
mod stops;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use anyhow::ensure;
use harness::authority::self_signed;
use harness::cgroup::{Controller, has_controllers};
use harness::image::ImageRecipe;
use harness::site::Site;
use harness::{Lab, Node, wait_ok};

use super::laptop::Laptop;

const COMPOSE: &str = "
x-common: &common
  image: busybox:1
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 0s}, rollback_config: {monitor: 0s}}
services:
  web:
    <<: *common
    volumes: ['./web.conf:/web.conf:ro', './site:/site', /unnamed]
  db:
    <<: *common
    user: '1000'
    volumes: ['./db.conf:/db.conf:ro', './data:/data']
";

const WITH_HTTPS: &str = "
services:
  web:
    entrypoint: busybox httpd -f -p 8080 -h /site
    deploy: {labels: {swarm.route: 'shop.test,port=8080,tls=secret:shop_own'}}
secrets: {own: {file: own.pem}}
";

const DEPLOY: &str = "deploy --wait-timeout 3m";

/// The running tasks of a stack.
#[derive(Debug, PartialEq, Eq)]
struct Running {
    /// By the name of the slot, such as `shop_web.1`.
    ids: BTreeMap<String, String>,
    /// The name of the node that has them all.
    node: String,
}

impl Running {
    /// Waits until `count` tasks run, all on one node.
    fn wait(manager: &Node, stack: &str, count: usize) -> Self {
        let format = "{{.Name}},{{.ID}},{{.Node}},{{.CurrentState}}";
        let list = format!("stack ps --filter desired-state=running --format {format} {stack}");
        wait_ok("the tasks to run on one node", || {
            let mut ids = BTreeMap::new();
            let mut nodes = BTreeSet::new();
            for line in manager.try_run(&list)?.lines().filter(|line| line.contains(",Running")) {
                let columns: Vec<&str> = line.split(',').collect();
                ids.insert(columns[0].to_owned(), columns[1].to_owned());
                nodes.insert(columns[2].to_owned());
            }
            ensure!(
                ids.len() == count && nodes.len() == 1,
                manager.try_run(&format!("stack ps --no-trunc {stack}"))?
            );
            Ok(Self { ids, node: nodes.pop_first().unwrap() })
        })
    }
}

/// The stack of [`COMPOSE`], which belongs to a deployer.
struct Shop {
    lab: Lab,
    laptop: Laptop,
}

impl Shop {
    fn running(&self) -> Running {
        Running::wait(self.lab.node(0), "shop", 2)
    }

    #[track_caller]
    fn shell(&self, service: &str, script: &str) -> String {
        let task = format!("shop_{service}.1");
        self.lab.node(0).ctl(&["exec", &task, "busybox", "sh", "-ec", script]).unwrap()
    }

    #[track_caller]
    fn assert_data(&self) {
        assert_eq!(self.shell("db", "cat /data/*"), "rows\n");
        assert_eq!(self.shell("web", "cat /site/upload /unnamed/cache"), "photo\ncache\n");
    }
}

#[test]
fn files_follow_the_deployments_and_data_stays() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    if !harness::has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let laptop = Laptop::of_deployer(&lab, "shop", "--stack shop --allow image=busybox");
    let shop = Shop { lab, laptop };
    check_first_deployment(&shop);
    check_edit_and_rollback(&shop);
    check_conflict(&shop);
    check_move(&shop);
    check_link_of_a_container(&shop);
    check_rollback_of_copied_data(&shop);
    check_return_after_removal(&shop);
    check_https_through_ssh(&shop);
}

fn check_first_deployment(shop: &Shop) {
    let laptop = &shop.laptop;
    laptop.write("compose.yaml", COMPOSE);
    for name in ["web.conf", "db.conf", "site/index", "site/old", "site/news/today", "private"] {
        laptop.write(name, "one\n");
    }
    fs::set_permissions(laptop.dir.join("db.conf"), fs::Permissions::from_mode(0o700)).unwrap();
    symlink("../private", laptop.dir.join("site/link")).unwrap();
    let output = laptop.run(DEPLOY);
    let place = format!("./data in volume shop.dir.data on node {}\n", shop.running().node);
    assert!(output.contains(&place), "{output}");
    assert_eq!(shop.shell("db", "stat -c '%u %a' /db.conf"), "1000 700\n");
    assert_eq!(shop.shell("db", "ls -A /data; echo rows > /data/table"), "");
    assert_eq!(shop.shell("web", "test ! -e /site/link; readlink /site/link"), "../private\n");
    shop.shell("web", "echo photo > /site/upload; echo cache > /unnamed/cache");
}

fn check_edit_and_rollback(shop: &Shop) {
    let laptop = &shop.laptop;
    let before = shop.running();
    laptop.write("web.conf", "two\n");
    fs::remove_file(laptop.dir.join("site/old")).unwrap();
    // A trial on the laptop has left a database, which must not mix with that of the node.
    laptop.write("data/trial", "local\n");
    let plan = laptop.run("deploy --plan");
    assert!(plan.contains("web.conf") && !plan.contains("db.conf"), "{plan}");
    assert_eq!(shop.shell("web", "cat /web.conf"), "one\n");

    let deployed = laptop.finish(DEPLOY);
    assert!(deployed.code == 0 && deployed.errors.contains("./data"), "{deployed:#?}");
    assert_eq!(shop.shell("web", "test ! -e /site/old; cat /web.conf"), "two\n");
    assert_ne!(shop.running().ids["shop_web.1"], before.ids["shop_web.1"]);

    laptop.run("stack rollback --wait --wait-timeout 3m shop");
    assert_eq!(shop.shell("web", "cat /web.conf /site/old"), "one\none\n");
    assert_eq!(shop.running().ids["shop_db.1"], before.ids["shop_db.1"]);
    shop.assert_data();
}

fn check_conflict(shop: &Shop) {
    let laptop = &shop.laptop;
    let before = shop.running();
    shop.shell("web", "echo node > /site/index");
    laptop.write("site/index", "laptop\n");
    laptop.refuses(&format!("{DEPLOY} --yes"), "site/index");
    laptop.refuses(&format!("{DEPLOY} --overwrite-files"), "./site/index (volume shop.dir.site)");
    assert_eq!(shop.shell("web", "cat /web.conf /site/index"), "one\nnode\n");
    assert_eq!(shop.running(), before);
    laptop.run(&format!("{DEPLOY} --overwrite-files --yes"));
    assert_eq!(shop.shell("web", "cat /web.conf /site/index"), "two\nlaptop\n");
}

/// One volume takes all others along, and the new node knows which files it has received.
fn check_move(shop: &Shop) {
    let target = if shop.running().node == "n2" { "n3" } else { "n2" };
    shop.lab.node(0).run(&format!("volume move shop.dir.data --to {target}"));
    assert_eq!(shop.running().node, target);
    shop.assert_data();
    let other = if target == "n2" { "n3" } else { "n2" };
    let back = format!("stack move shop --to {other}");
    shop.laptop.refuses(&back, "deployer may not call `swarmctl stack move`");
    shop.lab.node(0).run(&back);
    assert_eq!(shop.running().node, other);
    shop.assert_data();
    let again = shop.laptop.run(DEPLOY);
    assert!(again.contains("nothing changed"), "{again}");
}

/// A container has replaced a directory with a link, whose target exists on the node.
fn check_link_of_a_container(shop: &Shop) {
    let outside = shop.lab.dir().join("outside");
    fs::create_dir(&outside).unwrap();
    shop.shell("web", &format!("rm -r /site/news; ln -s {} /site/news", outside.display()));
    shop.laptop.write("site/news/today", "two\n");
    shop.laptop.refuses(DEPLOY, "site/news");
    // The link is the container's own, so no option removes it.
    shop.laptop.refuses(&format!("{DEPLOY} --overwrite-files"), "may be data of the application");
    shop.shell("web", "rm /site/news");
    shop.laptop.run(&format!("{DEPLOY} --overwrite-files --yes"));
    assert_eq!(shop.shell("web", "cat /site/news/today"), "two\n");
    assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
}

/// A container has written to a sent file, and the user has copied that back to the project.
fn check_rollback_of_copied_data(shop: &Shop) {
    shop.shell("web", "echo live > /site/news/today");
    shop.laptop.write("site/news/today", "live\n");
    shop.laptop.write("web.conf", "three\n");
    shop.laptop.run(DEPLOY);
    shop.laptop.run("stack rollback --wait --wait-timeout 3m shop");
    assert_eq!(shop.shell("web", "cat /web.conf /site/news/today"), "two\nlive\n");
}

/// Under Docker's rules, the paths would be bind mounts, which a deployer cannot use.
fn check_return_after_removal(shop: &Shop) {
    shop.laptop.run("stack rm --wait shop");
    shop.laptop.write("db.conf", "two\n");
    shop.laptop.run("stack deploy --wait --wait-timeout 3m");
    assert_eq!(shop.shell("db", "cat /db.conf"), "two\n");
    shop.assert_data();
}

/// The server only answers once it has received its page.
fn check_https_through_ssh(shop: &Shop) {
    let laptop = &shop.laptop;
    laptop.use_ssh(&shop.lab);
    let root = self_signed(&laptop.dir, "own", "DNS:shop.test").unwrap();
    laptop.write("compose.override.yaml", WITH_HTTPS);
    laptop.write("site/index.html", "welcome\n");
    let output = laptop.run(DEPLOY);
    assert!(output.ends_with("shop_web  https://shop.test\n"), "{output}");
    Site::https("shop.test", &root).unwrap().wait(&shop.lab, [0]).unwrap();
    shop.assert_data();
}

#[test]
fn lines_for_a_route_have_the_key_of_the_service() {
    let Some(lab) = harness::swarm(1, 0) else { return };
    lab.node(0).run("service create -d --name other --replicas 0 -p 80:80 web:1");
    let laptop = Laptop::of_operator(&lab, "shop");
    laptop.write("compose.yaml", "services: {web.v2: {image: 'web:1', ports: ['80:80']}}");
    laptop.refuses(DEPLOY, "  web.v2:\n");
}
