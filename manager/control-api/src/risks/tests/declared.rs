//! Tests of the paths that images and variables declare.

use super::*;

#[tokio::test]
async fn shared_variable_is_no_risk_if_another_service_of_the_stack_mounts_its_path() {
    for (db, web, expected) in [
        ("d:/pg PGDATA=/pg/data", "PGDATA=/pg/data", ""),
        ("d:/other", "PGDATA=/pg/data", "UnkeptData /pg/data"),
        ("d:/pg ro", "PGDATA=/pg/data", "UnkeptData /pg/data"),
        // The image shows that this service stores files of its own.
        ("d:/pg/data postgres", "postgres PGDATA=/pg/data start-first", "UnkeptData /pg/data"),
    ] {
        let fixture = swarm().await;
        let api = &fixture.api;
        let first = api.deploy_stack(stack(&[("s_db", db), ("s_web", web)])).await.unwrap();
        start(&fixture, "s_web").await;
        let changed = format!("{web} V=2");
        let second = api.deploy_stack(stack(&[("s_db", db), ("s_web", &changed)])).await.unwrap();
        for risks in [first.risks, second.risks, api.list_volumes().risks] {
            assert_eq!(summary(&risks), expected, "{db}, {web}");
        }
    }
}

#[tokio::test]
async fn volume_of_an_image_is_known_before_a_node_has_the_image() {
    let server = test_registry::Registry::start(test_registry::Settings::default()).await.unwrap();
    let image = test_registry::TestImage::new()
        .config("Volumes", serde_json::json!({"/pg/data": {}}))
        .config("Env", serde_json::json!(["PGDATA=/18"]));
    server.push("pg", "manifest", &image);
    server.push_index("pg", "index", &[image]);
    let api =
        swarm().await.api.with_registry(Some(registry::Client::new(registry::Options::default())));
    for tag in ["manifest", "index"] {
        let mut db = spec("db", "d:/pg many start-first");
        Arc::make_mut(&mut db.task).container.image = format!("{}/pg:{tag}", server.host()).into();
        let plan = api.plan_creation(db, ImageOptions::default()).await.unwrap();
        assert_eq!(summary(&plan.risks), "UnkeptData /pg/data, UnkeptData /18", "{tag}");
    }
}
