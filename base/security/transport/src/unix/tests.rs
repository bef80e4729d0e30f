//! Access to the local socket.

use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};

use super::*;

#[test]
fn root_the_daemons_user_and_the_sockets_group_have_access() {
    let daemon_uid = 500;
    let other_uid = 501;
    let group = 600;
    // The socket's group, the caller's user ID, the caller's groups, and whether it has access.
    let cases: &[(Option<u32>, u32, &[u32], bool)] = &[
        (None, 0, &[0], true),
        (None, daemon_uid, &[daemon_uid], true),
        (None, other_uid, &[other_uid], false),
        (None, other_uid, &[other_uid, group], false),
        (Some(group), other_uid, &[other_uid, group], true),
        (Some(group), other_uid, &[other_uid, 0], false),
        (Some(group), other_uid, &[], false),
    ];
    for (socket_group, caller_uid, caller_groups, expected) in cases {
        let is_allowed = Access::new(daemon_uid, *socket_group).allows(*caller_uid, caller_groups);
        assert_eq!(is_allowed, *expected, "{caller_uid} {caller_groups:?} {socket_group:?}");
    }
}

#[tokio::test]
async fn socket_replaces_old_one_has_restricted_mode_and_identifies_peers() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("swarmd.sock");
    // The socket of a previous daemon: its file remains when the listener is closed.
    let no_group = None;
    drop(bind(&path, no_group).unwrap());
    // The leftover of a daemon that crashed between creating and renaming the socket.
    std::fs::write(dir.path().join("swarmd.sock.tmp"), "").unwrap();
    let listener = bind(&path, no_group).unwrap();
    let metadata = std::fs::metadata(&path).unwrap();
    assert!(metadata.file_type().is_socket());
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    let (client, accepted) = tokio::join!(UnixStream::connect(&path), listener.accept());
    client.unwrap();
    let access = Access::of_this_process(no_group);
    let (stream, _) = accepted.unwrap();
    let peer = UnixPeer::of(&stream, access).unwrap();
    assert_eq!(peer.uid, rustix::process::geteuid().as_raw());
    assert_eq!(peer.gid, rustix::process::getegid().as_raw());
    assert_eq!(peer.pid, std::process::id());
    assert!(peer.is_allowed);
    // With a group, its members can use the socket too.
    drop(bind(&path, Some(peer.gid)).unwrap());
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
}

#[tokio::test]
async fn peer_groups_come_from_the_kernel() {
    let (socket, _other) = UnixStream::pair().unwrap();
    let mut expected: Vec<u32> =
        rustix::process::getgroups().unwrap().iter().map(|gid| gid.as_raw()).collect();
    let mut found = groups::of_peer(&socket).unwrap();
    expected.sort_unstable();
    found.sort_unstable();
    assert_eq!(found, expected);
}
