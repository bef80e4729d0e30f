//! Deployers load the archives of other builders, and remote operators save images.

mod slow;

use std::io::Write as _;
use std::process::Stdio;

use harness::cgroup::{Controller, has_controllers};
use harness::image::write_archive;
use harness::run;

use super::*;

const LOAD: &str = "image load --name localhost/shop/web";
const STACK: &str = "
services:
  web:
    image: localhost/shop/web
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 0s}, restart_policy: {delay: 0s}}
";

/// Gives a user a further context, which is named after its role.
fn add_context(lab: &Lab, user: &Laptop, role: &str) {
    let file = user.dir.join(role).display().to_string();
    lab.node(0).run(&format!("client create --role {role} --output {file} {role}"));
    user.run(&format!("context import {role} {file}"));
}

#[test]
fn image_that_a_deployer_has_loaded_survives_its_node() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    if !harness::has_package("skopeo", "skopeo") {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap();
    let shop = Laptop::of_deployer(&lab, "shop", "--stack shop --one-line");
    write_archive(&ImageRecipe::busybox(), &shop.dir.join("oci.tar")).unwrap();
    let copy = "--insecure-policy copy oci-archive:oci.tar docker-archive:web.tar:shop:7";
    run(shop.command("skopeo".as_ref()).args(words(copy))).unwrap();
    shop.refuses("image load web.tar", "a deployer needs --name");
    shop.refuses("image load --name localhost/blog/web web.tar", "one of the stacks shop");
    shop.refuses(&format!("{LOAD} --node n1 web.tar"), "the grant managers");
    check_load_counts_as_build(&lab, &shop);

    let printed = shop.run(&format!("{LOAD} web.tar"));
    let pinned = printed.trim().strip_prefix("Loaded image: ").unwrap();
    let listed = lab.node(0).run("images --all-nodes --format {{.Node}},{{.Repository}}");
    let (holder, _) = listed.split_once(',').unwrap();
    let mut lines = Vec::from_iter(listed.lines());
    lines.sort_unstable();
    assert_eq!(lines, ["a", "web"].map(|name| format!("{holder},localhost/shop/{name}")));
    check_remote_save(&lab, &shop, pinned, holder);
    shop.write("compose.yaml", STACK);
    shop.run("stack deploy --wait -q");
    assert!(shop.run("service inspect shop_web").contains(pinned));

    let index = lab.nodes().iter().position(|node| node.name() == holder).unwrap();
    lab.node_mut(index).power_off();
    // The removal saves the wait for the failure detection.
    lab.node(0).run(&format!("node rm --force {holder}"));
    lab.node(3 - index).wait_output("ps", "shop_web");
}

/// While a load is running, a build of its deployer waits. A truncated stream ends that.
fn check_load_counts_as_build(lab: &Lab, shop: &Laptop) {
    let mut command = shop.command(&lab.programs().swarmctl);
    command.args(words(LOAD)).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut load = command.spawn().unwrap();
    let archive = fs::read(shop.dir.join("web.tar")).unwrap();
    load.stdin.as_mut().unwrap().write_all(&archive[..2048]).unwrap();
    let is_receiving = || {
        let mut dirs = lab.nodes().iter().map(|node| node.state_dir().join("images/tmp"));
        dirs.any(|dir| fs::read_dir(dir).unwrap().count() > 0)
    };
    harness::eventually("the start of the load", || Ok(is_receiving())).unwrap();
    shop.write("Dockerfile", "FROM scratch\nLABEL a=b");
    let mut builder = shop.command(&lab.programs().swarmctl);
    let mut build = builder.args(words("build -q -t localhost/shop/a .")).spawn().unwrap();
    let ended = load.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&ended.stderr).contains("truncated"), "{ended:?}");
    assert!(build.wait().unwrap().success());
    assert!(!ended.status.success() && !is_receiving());
}

/// Only the worker `holder` has the image.
fn check_remote_save(lab: &Lab, shop: &Laptop, pinned: &str, holder: &str) {
    add_context(lab, shop, "operator");
    add_context(lab, shop, "reader");
    let save = |context: &str, rest: &str| format!("--context {context} save -o saved.tar {rest}");
    shop.refuses(&save("shop", pinned), "a remote deployer may not call");
    shop.refuses(&save("reader", pinned), "a remote reader may not call");
    shop.refuses(&save("operator", &format!("web@sha256:{:064}", 0)), "no ready node has");
    shop.refuses(&save("operator", &format!("--node n1 {pinned}")), "such image");
    assert!(!shop.dir.join("saved.tar").exists());
    for image in [pinned, &format!("--node {holder} localhost/shop/web")] {
        shop.run(&save("operator", image));
        let inspect = "inspect --format {{.Digest}} oci-archive:saved.tar";
        let digest = run(shop.command("skopeo".as_ref()).args(words(inspect))).unwrap();
        assert_eq!(pinned, format!("localhost/shop/web:latest@{}", digest.trim()));
        fs::remove_file(shop.dir.join("saved.tar")).unwrap();
    }
}
