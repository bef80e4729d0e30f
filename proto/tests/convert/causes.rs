//! The causes of errors, which are in the metadata of a status and never in its text.

use swarm_proto::Reason;
use swarm_proto::reason::{missing, with_missing};
use tonic::Status;
use types::missing::{Missing, NameKind};

#[test]
fn reason_needs_no_known_text() {
    let status = Status::not_found("no such volume: db");
    assert_eq!(Reason::of(&status), None);
    assert_eq!(Reason::of(&Reason::NoFile.attach(status)), Some(Reason::NoFile));
}

#[test]
fn missing_object_needs_no_known_text() {
    let kinds = vec![NameKind::Service, NameKind::Task];
    let sent = Missing { kinds, name: "wéb\n 1".to_owned() };
    let status = with_missing(Status::not_found("secret other not found"), &sent);
    assert_eq!(missing(&status), Some(sent));
}
