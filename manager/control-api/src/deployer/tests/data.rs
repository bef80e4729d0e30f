//! The backups of a deployer's data, and its return.

use types::backup::Backups;
use types::deployment::ReturnedVolume;

use super::*;
use crate::ReturnData;

#[tokio::test]
async fn return_records_no_snapshot_that_an_operator_would_restore() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "");
    let volumes = vec![ReturnedVolume {
        original: None,
        name: "shop_x_data".to_owned(),
        node: None,
        saved_at: types::Timestamp(1),
        source: String::new(),
        service: "shop_x_web".to_owned(),
        slot: 1,
    }];
    let request = ReturnData { stack: "shop".to_owned(), volumes, ..ReturnData::default() };
    assert_refused(Box::pin(api.return_data(request)).await, "only an operator can return");
}

#[tokio::test]
async fn new_service_that_backups_would_omit_is_refused() {
    for (name, has_backups, is_refused) in
        [("shop_my_db", true, true), ("shop_my-db", true, false), ("shop_my_db", false, false)]
    {
        let fixture = super::grants::swarm_with_clients("").await;
        let mut cluster = types::Cluster::clone(fixture.store.state().cluster().unwrap());
        cluster.backups = has_backups.then(|| Backups { saves_all: true, ..Backups::default() });
        fixture.commit(Action::Update(cluster.into())).await;
        let api = deployer(&fixture, "").accepting(types::risk::RiskKinds::default());
        let mut spec = stack("shop");
        spec.services[0].name = name.to_owned();
        container(&mut spec).mounts = vec![volume("shop_data")];
        let deployed = deploy(&api, spec).await;
        if is_refused {
            assert_refused(deployed, "backups could omit the data");
        } else {
            deployed.unwrap();
        }
    }
}
