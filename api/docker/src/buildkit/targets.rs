//! Targets of `docker buildx bake` that other targets use as build contexts. No I/O.
//!
//! A client requests the graph of steps of one build (LLB, a [`Definition`]), and sends it back as
//! an input of another. This daemon returns a placeholder graph with one *source*, an operation
//! that fetches a URL. That URL contains the ID of the build.

use oci::Digest;
use prost::Message as _;

use super::messages::{Definition, Name, Operation, OperationMetadata};

const URL_SCHEME: &str = "swarm-build://";

pub(super) fn definition(build_id: &str) -> Definition {
    let url = format!("{URL_SCHEME}{build_id}");
    let source = Operation { inputs: Vec::new(), source: Some(Name { name: url.clone() }) };
    let encoded_source = source.encode_to_vec();
    let digest = Digest::of(&encoded_source).to_string();
    // In BuildKit's format, the last operation only points to the output.
    let result = Operation { inputs: vec![Name { name: digest.clone() }], source: None };
    // Clients refuse an operation without metadata. This key is its label in the progress.
    let description = [("llb.customname".to_owned(), url)].into();
    Definition {
        operations: vec![encoded_source, result.encode_to_vec()],
        metadata: [(digest, OperationMetadata { description })].into(),
    }
}

/// The ID of the build in a placeholder graph; `None` if the client has created the graph.
pub(super) fn build_of(definition: &Definition) -> Option<String> {
    let [encoded_source, _result] = definition.operations.as_slice() else { return None };
    let Name { name: url } = Operation::decode(encoded_source.as_slice()).ok()?.source?;
    url.strip_prefix(URL_SCHEME).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_graphs_name_a_build() {
        let mut graph = definition("a");
        assert_eq!(build_of(&graph).as_deref(), Some("a"));
        // The reversed graph simulates one that the client has created.
        graph.operations.reverse();
        assert_eq!(build_of(&graph), None);
        assert_eq!(build_of(&Definition::default()), None);
    }
}
