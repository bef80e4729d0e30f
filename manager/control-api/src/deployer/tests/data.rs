//! A deployer returns the data of its stack.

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
