//! The nodes of new sets, as the plan of their deployment shows them.

use std::collections::BTreeSet;

use types::stack::Rules::Compose;

use super::rules::{accept, request, swarm};
use super::*;

#[tokio::test]
async fn new_set_spreads_as_far_as_constraints_and_shared_data_allow() {
    const SPREAD: &str = "Spreading the 3 members of the set s_1, s_2, s_3 over 3 nodes";
    let table: [(&[&str], usize, &str); 11] = [
        (&["a=/d", "b=/d", "c=/d"], 3, SPREAD),
        (&["s.dir.a=/d", "s.dir.b=/d", "s.dir.c=/d"], 3, SPREAD),
        (&["/srv/a=/d", "/srv/b=/d", "/srv/c=/d"], 3, SPREAD),
        (&["a=/d", "s.dir.b=/d", "c=/d"], 3, SPREAD),
        (&["a=/d", "b=/d @n1", "c=/d @n2"], 3, SPREAD),
        (&["a=/d", "b=/d", "c=/d", "a=/d ro db:1", "b=/d ro db:1", "c=/d ro db:1"], 3, SPREAD),
        (&["a-{{.Task.Slot}}=/d twice", "b=/d"], 3, "s_1, s_2 over 3 nodes"),
        (&["a=/d @n2", "b=/d @n2", "c=/d"], 2, "over 2 nodes"),
        (&["a=/d @n2", "b=/d @n2", "c=/d @n2"], 1, "on the only node that suits them"),
        (&["x=/x a=/d", "x=/x b=/d", "x=/x c=/d"], 1, "cannot each get a node"),
        (&["a=/d", "b=/d"], 1, ""),
    ];
    for (services, node_count, sentence) in table {
        let fixture = swarm().await;
        let plan =
            accept(&fixture, DeployStack { dry_run: true, ..request(Compose, services) }).await;
        let nodes = BTreeSet::from_iter(plan.tasks.iter().map(|task| &task.node));
        assert_eq!(nodes.len(), node_count, "{services:?}: {:?}", plan.tasks);
        assert_eq!(plan.new_sets.is_empty(), node_count == 1 && !sentence.contains("only node"));
        let said = [plan.new_sets, plan.warnings].concat().concat();
        assert!(said.contains(sentence), "{services:?}: {said}");
    }
}

#[tokio::test]
async fn other_services_stay_together_beside_a_set() {
    let fixture = swarm().await;
    let services = ["a=/d", "b=/d", "c=/d", "db:1", "other:1"];
    let plan = accept(&fixture, DeployStack { dry_run: true, ..request(Compose, &services) }).await;
    let [.., first, second] = &plan.tasks[..] else { panic!("{plan:?}") };
    assert_eq!(first.node, second.node);
}
