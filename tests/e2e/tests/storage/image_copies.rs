//! An image that no registry has survives the loss of nodes.

mod slow;

use anyhow::ensure;
use harness::image::WEB_PORT;
use harness::{Lab, Node, wait_ok, wait_until};

/// Builds `localhost/web:1`, which no registry has, on the node with this index. Returns its ID.
/// Its server responds with `version`.
fn build_web(lab: &Lab, node: usize, version: &str) -> String {
    let context = lab.dir().join("context");
    let id_file = lab.dir().join("id");
    std::fs::create_dir_all(&context).unwrap();
    std::fs::copy(&lab.programs().web, context.join("web")).unwrap();
    let environment = format!("ENV PORT={WEB_PORT} VERSION={version}");
    let dockerfile = format!("FROM scratch\nCOPY web /\n{environment}\nENTRYPOINT [\"/web\"]\n");
    std::fs::write(context.join("Dockerfile"), dockerfile).unwrap();
    let paths = format!("--iidfile {} {}", id_file.display(), context.display());
    lab.node(node).run(&format!("build -t localhost/web:1 {paths}"));
    std::fs::read_to_string(&id_file).unwrap().trim().to_owned()
}

/// Creates the service `web`, and waits for its task and the second copy of its image.
fn create_web(manager: &Node, options: &str) {
    let common = "--name web --network host --update-monitor 0s --restart-delay 0s";
    manager.run(&format!("service create {common} {options} localhost/web:1"));
}

fn has_image(node: &Node, id: &str) -> bool {
    node.try_run(&format!("image inspect {id}")).is_ok()
}

/// Waits until at least `count` running nodes have an image.
fn wait_for_copies(lab: &Lab, id: &str, count: usize) {
    wait_ok(&format!("{count} copies of {id}"), || {
        let holders = lab.nodes().iter().filter(|node| node.is_on() && has_image(node, id));
        let names: Vec<&str> = holders.map(Node::name).collect();
        ensure!(names.len() >= count, names.join(", "));
        Ok(())
    });
}

/// Waits until a running node serves this version.
fn wait_for_served_version(lab: &Lab, version: &str) {
    let expected = format!("version {version}");
    wait_ok(&expected, || {
        let running = lab.nodes().iter().filter(|node| node.is_on());
        let pages: String =
            running.filter_map(|node| lab.fetch(node.address(), WEB_PORT, "/").ok()).collect();
        ensure!(pages.contains(&expected), pages);
        Ok(())
    });
}

#[test]
fn a_tag_means_its_latest_build_on_any_node() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap();
    build_web(&lab, 0, "1");
    create_web(lab.node(0), "--constraint node.role==manager");
    for (builder, version) in [(1, "2"), (0, "1")] {
        build_web(&lab, builder, version);
        let updated = lab.node(0).finish("service update --quiet --image localhost/web:1 web", "");
        assert_eq!((updated.code, updated.errors.as_str()), (0, ""));
        wait_for_served_version(&lab, version);
    }
}

#[test]
fn built_service_runs_again_after_its_node_loses_power() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 3).unwrap(); // One manager and three workers.
    let builder = 3; // The last worker.
    let first_id = build_web(&lab, builder, "1");
    let constraint = format!("node.hostname=={}", lab.node(builder).name());
    create_web(lab.node(0), &format!("--constraint {constraint}"));
    let mut others = lab.nodes()[..builder].iter();
    assert!(others.any(|node| has_image(node, &first_id)), "the command waits for the second copy");
    wait_for_copies(&lab, &first_id, 3);
    assert!(has_image(lab.node(0), &first_id), "managers come first");
    lab.node(0).run("image prune --all --force");
    assert!(has_image(lab.node(0), &first_id), "prune keeps the copy");

    // Copies have no tag, so the name resolves to the new build, not to the manager's old copy.
    let second_id = build_web(&lab, builder, "2");
    wait_until("the new image to be reported and copied", || {
        lab.node(0).try_run("service update --image localhost/web:1 web")?;
        Ok(has_image(lab.node(0), &second_id))
    });
    wait_for_served_version(&lab, "2");
    lab.node(0).run(&format!("service update --detach --constraint-rm {constraint} web"));
    lab.node_mut(builder).power_off();
    wait_for_served_version(&lab, "2");
    for id in [&first_id, &second_id] {
        wait_for_copies(&lab, id, 3);
    }
}

/// After a power failure, the store removes the images that it lists as `unsynced`.
#[test]
fn build_ends_with_its_image_on_the_disk() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    let id = build_web(&lab, 0, "1");
    let list = lab.node(0).state_dir().join("images/repositories.json");
    let list = std::fs::read_to_string(list).unwrap();
    assert!(list.contains(&id) && !list.contains("unsynced"), "{list}");
}
