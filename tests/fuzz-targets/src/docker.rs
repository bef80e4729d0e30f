//! Requests of Docker's clients.

pub(crate) fn target(data: &[u8]) {
    api_docker::fuzzing::parse_target(&String::from_utf8_lossy(data));
}

pub(crate) fn body(data: &[u8]) {
    api_docker::fuzzing::parse_body(data);
}
