//! A thousand commands such as `exec`, sent through a manager to a worker, leak no resources.

use harness::has_containers;
use harness::image::ImageRecipe;

#[test]
fn thousand_sessions_to_another_node_leave_nothing_behind() {
    if !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    super::check_sessions(lab.node(0), lab.node(1), 1000);
}
