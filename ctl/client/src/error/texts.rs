//! Recognizes the errors of layers that cannot attach a [`proto::Reason`]: tonic, the authorization
//! of requests, and the client of registries. For a new decision, add a reason instead.

use tonic::Status;

/// The words of a refusal that has become a text before its command was known.
pub(super) const UNNAMED_REFUSAL: &str = "may not call this command";

/// Whether the request was denied because the certificate is not that of an operator.
pub(super) fn is_denied_to_role(status: &Status) -> bool {
    let prefixes = ["a remote reader may not call ", "a remote deployer may not call "];
    prefixes.iter().any(|prefix| status.message().starts_with(prefix))
}

/// Whether the request was denied because the client may only read.
pub fn is_denied_to_reader(status: &Status) -> bool {
    status.message().starts_with("a remote reader may not call ")
}

/// Whether the request was denied because no remote client may make it.
pub(super) fn is_denied_to_operator(status: &Status) -> bool {
    status.message().starts_with("a remote operator may not call ")
}

/// The start of the message, before the path of the RPC, if that was denied to a remote client.
pub(super) fn refusal_without_rpc(status: &Status) -> Option<&str> {
    let is_denied = is_denied_to_role(status) || is_denied_to_operator(status);
    status.message().split_once('/').map(|(refusal, _path)| refusal).filter(|_| is_denied)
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
    fn advice_of_the_registry_client_is_recognized() {
        let advice = (registry::Options::default().insecure_advice)("registry.example.com");
        assert!(advises_plain_http(&advice));
    }
}
