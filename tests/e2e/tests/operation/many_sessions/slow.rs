//! More sessions, on the way through another node.

use harness::has_containers;
use harness::image::ImageRecipe;

#[test]
fn thousand_sessions_to_another_node_leave_nothing_behind() {
    let Some(mut lab) = has_containers().then(harness::lab).flatten() else {
        return;
    };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    super::check_sessions(lab.node(0), lab.node(1), 1000);
}
