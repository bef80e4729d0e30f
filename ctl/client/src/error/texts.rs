//! The only module whose decisions depend on the text of an error.
//!
//! Texts are only matched for errors without a [`Reason`]: errors of older daemons, of the
//! authorization of requests, and of libraries. For a new decision, add a reason instead.

use proto::Reason;
use tonic::{Code, Status};

/// The reason that an older daemon only states in its message.
pub(super) fn reason(status: &Status) -> Option<Reason> {
    let text = status.message();
    match status.code() {
        Code::FailedPrecondition if text.starts_with("this node is not a swarm manager") => {
            Some(Reason::NotManager)
        }
        Code::NotFound if text.starts_with("Could not find the file") => Some(Reason::NoFile),
        _ if text.contains("no such volume") => Some(Reason::NoVolume),
        _ => None,
    }
}

/// The RPC that a daemon has denied because its version does not know it: its whole path for a
/// local user, and the end of its path for a remote operator.
pub(super) fn unknown_rpc(status: &Status) -> Option<&str> {
    // Users of the socket may call every known RPC. Remote operators may call every known RPC of
    // the packages below. These denials can therefore only mean that the RPC is unknown.
    const DENIAL_PREFIXES: [&str; 4] = [
        "a local user may not call ",
        "a remote operator may not call /swarm.containers.",
        "a remote operator may not call /swarm.daemon.v1.",
        "a remote operator may not call /swarm.local.v1.",
    ];
    DENIAL_PREFIXES.into_iter().find_map(|prefix| status.message().strip_prefix(prefix))
}

/// Whether the request was denied because the certificate is not that of an operator.
pub(super) fn is_denied_to_role(status: &Status) -> bool {
    let prefixes = ["a remote reader may not call ", "a remote deployer may not call "];
    prefixes.iter().any(|prefix| status.message().starts_with(prefix))
}

/// Whether tonic reports that the connection ended during the request.
pub(super) fn is_lost_connection(status: &Status) -> bool {
    status.message().starts_with("h2 protocol error") || status.message() == "transport error"
}

/// Whether the error of a registry client advises plain HTTP, with a flag such as `--insecure`.
pub fn advises_plain_http(text: &str) -> bool {
    text.contains("insecure")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_older_daemons_have_reasons() {
        for (code, text, expected) in [
            (
                Code::FailedPrecondition,
                "this node is not a swarm manager: run `swarmctl init`",
                Some(Reason::NotManager),
            ),
            (Code::NotFound, "Could not find the file /a in container web", Some(Reason::NoFile)),
            (Code::NotFound, "no such volume: db", Some(Reason::NoVolume)),
            (Code::NotFound, "No such container: web", None),
            (Code::FailedPrecondition, "the volume is in use", None),
        ] {
            assert_eq!(reason(&Status::new(code, text)), expected, "{text}");
        }
    }

    #[test]
    fn only_denials_of_permitted_callers_mean_an_unknown_rpc() {
        for (text, expected) in [
            ("a local user may not call /a.B/C", Some("/a.B/C")),
            ("a remote operator may not call /swarm.local.v1.B/C", Some("B/C")),
            ("a remote operator may not call /swarm.raft.v1.B/C", None),
            ("a remote reader may not call /swarm.local.v1.B/C", None),
        ] {
            assert_eq!(unknown_rpc(&Status::permission_denied(text)), expected, "{text}");
        }
    }

    #[test]
    fn advice_of_the_registry_client_is_recognized() {
        let advice = (registry::Options::default().insecure_advice)("registry.example.com");
        assert!(advises_plain_http(&advice));
    }
}
