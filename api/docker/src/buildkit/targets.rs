//! Targets of `docker buildx bake` that other targets use as build contexts. No I/O.
//!
//! A client requests the graph of steps of one build, and sends it back as an input of another.
//! This daemon returns a placeholder graph with one source, whose URL has the ID of the build.

use oci::Digest;
use prost::Message as _;

use super::messages::{Definition, Name, Operation, OperationMetadata};

const SCHEME: &str = "swarm-build://";

/// The graph that stands for a build.
pub(super) fn definition(build: &str) -> Definition {
    let name = format!("{SCHEME}{build}");
    let source = Operation { inputs: Vec::new(), source: Some(Name { name: name.clone() }) };
    let source = source.encode_to_vec();
    let digest = Digest::of(&source).to_string();
    let result = Operation { inputs: vec![Name { name: digest.clone() }], source: None };
    // Clients refuse an operation without metadata.
    let description = [("llb.customname".to_owned(), name)].into();
    Definition {
        operations: vec![source, result.encode_to_vec()],
        metadata: [(digest, OperationMetadata { description })].into(),
    }
}

/// The ID of the build for which a graph stands; `None` if the client has created the graph.
pub(super) fn build_of(definition: &Definition) -> Option<String> {
    let [source, _result] = definition.operations.as_slice() else { return None };
    let source = Operation::decode(source.as_slice()).ok()?.source?;
    source.name.strip_prefix(SCHEME).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_graphs_name_a_build() {
        let mut graph = definition("a");
        assert_eq!(build_of(&graph).as_deref(), Some("a"));
        // A graph that does not start with the placeholder source stands for one of the client.
        graph.operations.reverse();
        assert_eq!(build_of(&graph), None);
        assert_eq!(build_of(&Definition::default()), None);
    }
}
