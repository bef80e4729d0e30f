//! Attachments of tasks.

use types::network::NetworkAttachmentSpec;

use super::*;

#[test]
fn default_bridge_is_attached_only_if_the_spec_lists_it() {
    let mut task = types::testing::task(1);
    assert!(attachments(&task).is_empty());
    let spec = Arc::make_mut(&mut task.spec);
    spec.networks.push(NetworkAttachmentSpec {
        target: NetworkTarget::Bridge,
        aliases: vec!["me".to_owned()],
        ..NetworkAttachmentSpec::default()
    });
    let [bridge] = &attachments(&task)[..] else { panic!("one network") };
    assert_eq!(bridge.network, DEFAULT_BRIDGE);
    assert_eq!(bridge.aliases, ["me"]);
}
