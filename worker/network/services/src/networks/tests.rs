//! Attachments of tasks.

use types::network::NetworkAttachmentSpec;

use super::*;

#[test]
fn bridge_network_is_attached_only_by_name() {
    let mut task = types::testing::task(1);
    assert!(attachments(&task).is_empty());
    let spec = Arc::make_mut(&mut task.spec);
    spec.networks.push(NetworkAttachmentSpec {
        target: NetworkTarget::Bridge,
        aliases: vec!["me".to_owned()],
        ..NetworkAttachmentSpec::default()
    });
    let [bridge] = &attachments(&task)[..] else { panic!("one network") };
    assert_eq!((bridge.network, &bridge.aliases[..]), (DEFAULT_BRIDGE, &["me".to_owned()][..]));
}
