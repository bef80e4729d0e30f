//! The shop of the tutorial with a backup, a restore and a reboot, on a host that has cgroup v2 and
//! systemd-resolved like Ubuntu.
//!
//! The swarm has one node, because the machines share no directory for the backups. The hub is the
//! mirror of Docker Hub, with the images of the playground.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use harness::machine::hub::{Hub, NAME as HUB, REGISTRY};
use harness::playground::images::IMAGES;

use super::node::Node;
use super::pair::measure;
use crate::installer::RELAXED_TIMEOUTS;

pub(super) const NAME: &str = "host_ufw_tutorial";

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples");

/// Requests the shop through its route.
const REQUEST: &str = "curl -fsS --max-time 30 --header Host:shop.example.com http://127.0.0.1";

const DEPLOY: &str = "swarmctl deploy --yes --quiet --wait-timeout 10m";

/// Makes the Compose file fit one emulated processor and a network without a certificate authority.
const ADAPT: &str = "sed -i -e 's/node.role==worker/node.role==manager/' \
    -e 's/interval: 2s/interval: 15s/' -e 's/,port=8080/&,tls=off/' compose.yaml";

const DIAGNOSIS: &str = "for command in 'stack ps --no-trunc shop' 'route ls' 'backup ls' \
    'backup ls shop_db' 'volume ls' 'service logs --tail 10 shop_db' \
    'service logs --tail 10 shop_web'; do timeout 60 swarmctl $command; done";

pub(super) fn test(node: &Node, hub: &Hub, images: &Path) -> Result<()> {
    for (name, archive) in IMAGES {
        hub.add_image(name, &images.join(archive))?;
    }
    let mut tar = Command::new("tar");
    harness::run(tar.arg("-cf").arg(hub.files.join("shop.tar")).args(["-C", EXAMPLES, "shop"]))?;
    run_steps(node).map_err(|error| anyhow!("{error:#}\n{}", node.diagnosis(DIAGNOSIS)))
}

fn run_steps(node: &Node) -> Result<()> {
    measure("boot", || node.wait_booted())?;
    measure("install", || install(node))?;
    measure("build and deploy the shop", || deploy(node))?;
    let saved = measure("order", || order(node))?;
    let snapshot = measure("back up", || back_up(node))?;
    let later = measure("order after the backup", || order(node))?;
    ensure!(later > saved, "there are {later} orders, and the backup has {saved}");
    measure("restore", || {
        node.run_long(&format!("swarmctl service restore --yes --snapshot {snapshot} shop_db"))?;
        wait_for_orders(node, saved)
    })?;
    let restored = measure("order after the restore", || order(node))?;
    measure("reboot", || {
        node.machine.reboot()?;
        node.wait_booted()
    })?;
    measure("check after the reboot", || {
        wait_for_services(node)?;
        wait_for_orders(node, restored)?;
        node.check_host()?;
        save(node).map(drop)
    })
}

fn install(node: &Node) -> Result<()> {
    node.run(&format!(
        r#"stat -fc %T /sys/fs/cgroup | grep -x cgroup2fs
        grep -x 'nameserver 127.0.0.53' /etc/resolv.conf
        mkdir -p /etc/swarmd /mnt/backups
        echo '{{"registry-mirrors": ["https://{REGISTRY}"]}}' > /etc/swarmd/daemon.json"#
    ))?;
    node.install()?;
    node.wait_until("swarmctl info")?;
    // Unpacking takes long under emulation, and would count against the time limits of later steps.
    let pull =
        "for image in busybox:1.37 redis:7 restic/restic:0.18.1; do swarmctl pull $image; done";
    node.run_long(pull).map(drop)
}

fn deploy(node: &Node) -> Result<()> {
    let address = node.machine.address();
    node.run_long(&format!(
        "swarmctl init --advertise-addr {address} {RELAXED_TIMEOUTS}
        cd /root
        curl -fsS http://{HUB}/shop.tar | tar -x --no-same-owner
        cd shop
        {ADAPT}
        swarmctl build --tag shop:1 .
        echo password-of-the-test > db_password
        {DEPLOY}"
    ))?;
    wait_for_services(node)
}

/// Waits until all tasks run. They must resolve a name that only systemd-resolved can look up.
fn wait_for_services(node: &Node) -> Result<()> {
    node.wait_until("swarmctl info")?;
    let replicas = "swarmctl service ls --format '{{.Replicas}}' | sort | xargs";
    node.wait_until(&format!("{replicas} | grep -x '1/1 1/1 3/3'"))?;
    node.wait_until(&format!("swarmctl exec shop_shipping.1 wget -qO- http://{HUB}"))
}

/// Places an order, waits until it is shipped, and returns the number of orders. A request whose
/// answer came too late may also have placed one.
fn order(node: &Node) -> Result<u32> {
    node.wait_until(&format!("{REQUEST} --request POST"))?;
    let all_shipped = r"'^version 1: \([0-9]*\) ordered, \1 shipped$'";
    node.wait_until(&format!(
        "{REQUEST} > /root/page; cat /root/page; grep {all_shipped} /root/page"
    ))?;
    let page = node.run("cat /root/page")?;
    let count = page.split(' ').nth(2).and_then(|word| word.parse().ok());
    count.filter(|orders| *orders > 0).with_context(|| format!("the shop says {page:?}"))
}

fn wait_for_orders(node: &Node, count: u32) -> Result<()> {
    node.wait_until(&format!(
        "page=$({REQUEST}); echo $page; test \"$page\" = 'version 1: {count} ordered, {count} shipped'"
    ))
}

/// Sets up backups as in the tutorial, and returns the ID of a snapshot of the database.
fn back_up(node: &Node) -> Result<String> {
    node.run_long("swarmctl backup setup /mnt/backups --key-file /root/backup.key")?;
    node.run_long(&format!(
        "cd /root/shop
        sed -i 's/swarm.backup: .*/swarm.backup: every=1h/' compose.yaml
        {DEPLOY}"
    ))?;
    node.wait_until("swarmctl backup ls | grep '^shop_db.1 '")?;
    save(node)
}

/// Saves the database and the swarm, and returns the ID of the database's snapshot.
fn save(node: &Node) -> Result<String> {
    let report = node.run_long("swarmctl backup run")?;
    let rest = report.lines().find_map(|line| line.strip_prefix("shop_db.1: saved as "));
    let id = rest.and_then(|text| text.split(',').next());
    Ok(id.with_context(|| format!("`backup run` has printed {report:?}"))?.to_owned())
}
