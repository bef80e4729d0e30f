//! Fuzz targets for requests to Docker's API: the request target (path and query), and the body.

pub(crate) fn target(data: &[u8]) {
    api_docker::fuzzing::parse_target(&String::from_utf8_lossy(data));
}

pub(crate) fn body(data: &[u8]) {
    api_docker::fuzzing::parse_body(data);
}
