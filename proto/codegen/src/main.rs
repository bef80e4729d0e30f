//! Generates `proto/src/generated` from the `.proto` files: `cargo run -p swarm-proto-codegen`.
//!
//! The generated code is checked in, so that building the programs needs no protobuf compiler. A
//! test fails if it does not match the `.proto` files.

mod services;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use protox::prost_reflect::prost_types::FileDescriptorSet;

use crate::services::snake_case;

/// The large `oneof` variants of messages that are sent by the thousand. They are boxed, because
/// every value of an enum takes the memory of its largest variant.
const BOXED_VARIANTS: [&str; 6] = [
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

/// The directory `proto`. The value of `CARGO_MANIFEST_DIR` at run time is preferred if it is for
/// this package, because the program may have been compiled in another checkout.
fn proto_crate() -> PathBuf {
    let is_run_by_cargo =
        std::env::var("CARGO_PKG_NAME").is_ok_and(|name| name == env!("CARGO_PKG_NAME"));
    let codegen_dir = match std::env::var_os("CARGO_MANIFEST_DIR") {
        Some(dir) if is_run_by_cargo => PathBuf::from(dir),
        Some(_) | None => PathBuf::from(env!("CARGO_MANIFEST_DIR")),
    };
    codegen_dir.join("..")
}

/// Writes the messages, the services and the tables of all RPCs into `directory`.
fn generate(directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory)?;
    let proto_dir = proto_crate().join("proto");
    let mut files: Vec<PathBuf> = Vec::new();
    for entry in std::fs::read_dir(&proto_dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    files.sort();
    let descriptors = protox::compile(&files, [&proto_dir])?;
    write_tables(&descriptors, directory)?;
    let mut config = prost_build::Config::new();
    for path in BOXED_VARIANTS {
        config.boxed(path);
    }
    config
        .service_generator(Box::new(services::Generator))
        // Ordered maps in all messages (`.`), because messages are compared by their bytes.
        .btree_map(["."])
        // The content of `cp` is not copied once more when it is decoded.
        .bytes([".swarm.containers.v1.WriteFilesRequest.data"])
        .out_dir(directory)
        .include_file("packages.rs")
        .compile_fds(descriptors)?;
    Ok(())
}

/// Writes two files that `proto/src/lib.rs` includes: `rpcs.rs` with a typed constant for each RPC,
/// and `decoders.rs` with each path and the function `is_valid` of `lib.rs` for its request.
fn write_tables(descriptors: &FileDescriptorSet, directory: &Path) -> Result<()> {
    let mut constants = String::new();
    let mut decoders = String::from("&[\n");
    for file in &descriptors.file {
        for service in &file.service {
            writeln!(constants, "pub mod {} {{", snake_case(service.name()))?;
            writeln!(constants, "    use crate::{{packages::*, rpc::Rpc}};")?;
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let name = snake_case(method.name()).to_uppercase();
                // `.swarm.raft.v1.Vote` becomes `swarm::raft::v1::Vote`.
                let request = method.input_type().trim_start_matches('.').replace('.', "::");
                writeln!(constants, "    pub const {name}: Rpc<{request}> = Rpc::new({path:?});")?;
                writeln!(decoders, "    ({path:?}, is_valid::<packages::{request}>),")?;
            }
            writeln!(constants, "}}")?;
        }
    }
    std::fs::write(directory.join("rpcs.rs"), constants)?;
    std::fs::write(directory.join("decoders.rs"), decoders + "]\n")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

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
