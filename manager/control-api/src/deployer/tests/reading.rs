//! The deployer also reads the stack `wiki`, which an operator has deployed.

use super::*;

#[tokio::test]
async fn stack_that_a_key_reads_shows_no_values_and_cannot_be_changed() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "exec read=wiki");
    let mut own = stack("shop");
    container(&mut own).env = vec!["A=own-value".to_owned()];
    deploy(&api, own).await.unwrap();
    for password in ["hunter1", "hunter2"] {
        let mut wiki = stack("wiki");
        container(&mut wiki).env = vec![format!("PASSWORD={password}")];
        set_label(&mut wiki, "swarm.route", "wiki.test,port=80,tls=off");
        deploy(&fixture.api, wiki).await.unwrap();
    }
    let web = fixture.api.get_service("wiki_web").unwrap().service;
    let task = fixture.add_task(1, &web, "n2", TaskState::Running).await;

    let reading = ControlApi { only_reads: true, ..api.clone() };
    let checks_dns = false;
    for answer in [
        format!("{:?}", reading.list_services(&[]).unwrap()),
        format!("{:?}", reading.get_service("wiki_web").unwrap()),
        format!("{:?}", reading.service_history("wiki_web").unwrap()),
        format!("{:?}", reading.stack_history("wiki").unwrap()),
        format!("{:?}", reading.watch_service("wiki_web").unwrap().next().await),
        format!("{:?}", reading.list_tasks(&[], &[], &[]).unwrap()),
        format!("{:?}", reading.get_task(task.as_str()).unwrap()),
        format!("{:?}", reading.list_routes(checks_dns).await),
    ] {
        assert!(answer.contains("wiki_web"), "{answer}");
        assert!(["hunter", MARKER, "shop_x"].iter().all(|text| !answer.contains(text)), "{answer}");
    }
    assert!(format!("{:?}", reading.get_service("shop_web").unwrap()).contains("own-value"));
    assert_refused(reading.stack_history("shop_x"), "without --allow read=shop_x");

    let refusal = "this deployer cannot use stack wiki";
    let waits = false;
    assert_refused(deploy(&api, stack("wiki")).await, refusal);
    assert_refused(api.roll_back_stack("wiki", None, NO_DRY_RUN).await, refusal);
    assert_refused(api.remove_stack("wiki", waits).await, refusal);
    assert_refused(api.stack_rules("wiki"), refusal);
    assert_refused(api.find_own_container(task.as_str()), "not found");
    assert_refused(api.snapshot_filter("wiki_web"), "not found");
    for (key, expected) in [("wiki_web", refusal), ("shop_x_web", "not found")] {
        assert_refused(api.run_job(key).await.map_err(|error| api.explain(error)), expected);
        assert_refused(api.find_own_container(key).map_err(|error| api.explain(error)), expected);
    }
}

#[tokio::test]
async fn reader_of_stacks_learns_no_details_of_machines() {
    let fixture = swarm().await;
    let reader = Confinement { stacks: vec![], grants: vec!["read=shop".to_owned()] };
    let state = fixture.store.state();
    let mut node = Node::clone(state.node(node_id("n2")).unwrap());
    node.spec.labels.insert("zone".to_owned(), MARKER.to_owned());
    let shown = visible_part(&reader, &state, &node);
    assert_eq!(shown.hostname(), "n2");
    assert!(!format!("{shown:?}").contains(MARKER), "{shown:?}");
}
