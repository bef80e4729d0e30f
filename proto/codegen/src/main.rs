//! Generates `proto/src/generated` from the `.proto` files: `cargo run -p swarm-proto-codegen`.
//!
//! The generated code is checked in, so that building the programs needs no protobuf compiler. A
//! test fails if it does not match the `.proto` files.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Large variants of messages that are sent by the thousand. Each variant would need the memory of the largest.
const BOXED: [&str; 6] = [
    ".swarm.dispatcher.v1.AssignmentChange.change.update_task",
    ".swarm.store.v1.Action.action.create",
    ".swarm.store.v1.Action.action.update",
    ".swarm.store.v1.Object.object.cluster",
    ".swarm.store.v1.Object.object.service",
    ".swarm.store.v1.Object.object.stack",
];

fn main() -> Result<()> {
    let directory = proto_crate().join("src/generated");
    std::fs::remove_dir_all(&directory)
        .with_context(|| format!("failed to remove {}", directory.display()))?;
    generate(&directory)
}

/// Cargo sets the variable when it runs this program, which another checkout may have compiled.
fn proto_crate() -> PathBuf {
    let is_own = std::env::var("CARGO_PKG_NAME").is_ok_and(|name| name == env!("CARGO_PKG_NAME"));
    let own = std::env::var_os("CARGO_MANIFEST_DIR")
        .filter(|_| is_own)
        .map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    own.join("..")
}

/// Writes the messages, the services and two tables of all RPCs into `directory`.
fn generate(directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory)?;
    let source = proto_crate().join("proto");
    let mut files: Vec<PathBuf> = Vec::new();
    for entry in std::fs::read_dir(&source)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    files.sort();
    let descriptors = protox::compile(&files, [&source])?;
    let mut rpcs = String::from("&[\n");
    let mut arms = String::new();
    for file in &descriptors.file {
        for service in &file.service {
            for method in &service.method {
                let package = file.package();
                let service = service.name();
                let path = format!("/{package}.{service}/{}", method.name());
                writeln!(rpcs, "    \"{path}\",")?;
                let request = method.input_type().replace('.', "::");
                writeln!(
                    arms,
                    "    \"{path}\" => Some(crate::packages{request}::decode(bytes).map(drop)),"
                )?;
            }
        }
    }
    std::fs::write(directory.join("rpcs.rs"), rpcs + "]\n")?;
    std::fs::write(
        directory.join("decode_request.rs"),
        format!("match path {{\n{arms}    _ => None,\n}}\n"),
    )?;
    let builder =
        BOXED.iter().fold(tonic_prost_build::configure(), |builder, path| builder.boxed(path));
    builder
        // Ordered maps, because messages are compared by their bytes.
        .btree_map(".")
        .out_dir(directory)
        .include_file("packages.rs")
        .compile_fds(descriptors)?;
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let code = std::fs::read_to_string(&path)?;
        std::fs::write(&path, code.replace("#[async_trait]", "#[boxed::future]"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn contents(directory: &Path) -> BTreeMap<PathBuf, String> {
        let read = |entry: std::io::Result<std::fs::DirEntry>| {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().into();
            (name, std::fs::read_to_string(path).unwrap())
        };
        std::fs::read_dir(directory).unwrap().map(read).collect()
    }

    #[test]
    fn generated_code_matches_the_proto_files() {
        let directory = tempfile::tempdir().unwrap();
        generate(directory.path()).unwrap();
        let expected = contents(directory.path());
        let found = contents(&proto_crate().join("src/generated"));
        for name in expected.keys().chain(found.keys()) {
            assert!(
                expected.get(name) == found.get(name),
                "proto/src/generated/{} is out of date: run `cargo run -p swarm-proto-codegen`",
                name.display()
            );
        }
    }
}
