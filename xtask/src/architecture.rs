//! Rules from ARCHITECTURE.md: what each crate may depend on.

use std::path::Path;

use anyhow::{Context, Result};

use crate::build;

/// Crates that only extend the language and have no I/O, so that each crate may use them.
const ALLOWED_EVERYWHERE: [&str; 4] = ["swarm-features", "swarm-boxed", "derive_more", "itertools"];

/// The only crate below `worker` that front ends (the crates in `api` and `ctl`) may use.
const MACHINE_API: &str = "worker/api";
/// The one exception to [`MACHINE_API`]: the gRPC front end uses the runtime for streams such as
/// `exec`. A [`Ban`] limits this use to the files of the streams.
const STREAMS_DEPENDENCY: (&str, &str) = ("api/grpc/machine", "worker/runtime");

/// Crates, each with the crates of the workspace that it may use. Unlisted crates have no limit.
const ALLOWED_INTERNAL: &[(&str, &[&str])] = &[
    ("swarm-types", &[]),
    ("swarm-seal", &[]),
    ("swarm-passwords", &[]),
    ("swarm-template", &["swarm-types"]),
    ("swarm-dockerfile", &["swarm-types"]),
    ("swarm-bpf", &[]),
    ("swarm-fd-socket", &[]),
    ("swarm-files", &[]),
    ("swarm-events", &["swarm-types"]),
    ("swarm-failure", &[]),
    ("swarm-http-once", &[]),
    ("swarm-yaml", &["swarm-types"]),
    ("swarm-host-check", &["swarm-this-process", "swarm-types"]),
    ("swarm-oci", &["swarm-types"]),
    ("swarm-signature", &["swarm-types", "swarm-oci"]),
    ("swarm-proto", &["swarm-types"]),
    ("swarm-trace", &["swarm-types"]),
    ("swarm-syntax", &["swarm-types"]),
    ("swarm-findings", &["swarm-types", "swarm-proto", "swarm-syntax", "swarm-template"]),
    ("swarm-notifier", &["swarm-types", "swarm-acme", "swarm-registry"]),
    ("swarm-compose", &["swarm-types", "swarm-syntax", "swarm-yaml"]),
    ("swarm-docker-wire", &["swarm-types", "swarm-syntax"]),
    ("swarm-selection", &["swarm-types", "swarm-syntax", "swarm-dockerfile"]),
    ("swarm-identity", &["swarm-types", "swarm-files", "swarm-tls-client"]),
    ("swarm-transport", &["swarm-types", "swarm-identity", "swarm-background", "swarm-http-once"]),
    ("swarm-raft", &["swarm-proto", "swarm-files", "swarm-failure", "swarm-seal"]),
    // Several planners need the sealed settings of backups, so the store opens them.
    ("swarm-store", &["swarm-types", "swarm-proto", "swarm-seal"]),
    ("swarm-allocator", &["swarm-types", "swarm-store"]),
    ("swarm-volumes", &["swarm-types", "swarm-store", "swarm-template"]),
    ("swarm-scheduler", &["swarm-types", "swarm-store", "swarm-volumes"]),
    ("swarm-risks", &["swarm-types", "swarm-store", "swarm-scheduler", "swarm-volumes"]),
    // An automatic rollback asks the scheduler whether its tasks would find a node.
    ("swarm-orchestrator", &["swarm-types", "swarm-store", "swarm-scheduler", "swarm-volumes"]),
    ("swarm-executor", &["swarm-types", "swarm-seal", "swarm-failure"]),
    ("swarm-archive", &["swarm-this-process", "swarm-oci", "swarm-files"]),
    ("swarm-project-files", &["swarm-types", "swarm-oci", "swarm-files"]),
    ("swarm-tls-client", &[]),
    (
        "swarm-registry",
        &[
            "swarm-background",
            "swarm-types",
            "swarm-oci",
            "swarm-files",
            "swarm-failure",
            "swarm-tls-client",
        ],
    ),
    (
        "swarm-image",
        &[
            "swarm-types",
            "swarm-dockerfile",
            "swarm-events",
            "swarm-archive",
            "swarm-files",
            "swarm-oci",
        ],
    ),
    (
        "swarm-runtime",
        &[
            "swarm-background",
            "swarm-this-process",
            "swarm-types",
            "swarm-archive",
            "swarm-files",
            "swarm-bpf",
            "swarm-fd-socket",
            "swarm-tls-client",
        ],
    ),
    (
        "swarm-volume",
        &[
            "swarm-http-once",
            "swarm-this-process",
            "swarm-project-files",
            "swarm-types",
            "swarm-archive",
            "swarm-events",
            "swarm-background",
            "swarm-runtime",
            "swarm-files",
        ],
    ),
    ("swarm-tunnel", &["swarm-types", "swarm-failure"]),
    ("swarm-nft", &[]),
    ("swarm-datapath-client", &["swarm-types", "swarm-tunnel", "swarm-fd-socket", "swarm-failure"]),
    (
        "swarm-datapath",
        &["swarm-types", "swarm-datapath-client", "swarm-tunnel", "swarm-fd-socket"],
    ),
    ("swarm-proxy-client", &["swarm-fd-socket", "swarm-failure"]),
    (
        "swarm-proxy",
        &[
            "swarm-proxy-client",
            "swarm-this-process",
            "swarm-fd-socket",
            "swarm-failure",
            "swarm-passwords",
            "swarm-tls-client",
        ],
    ),
    // The daemon uses managers and workers through their top crates, not through their parts.
    (
        "swarmd",
        &[
            "swarm-background",
            "swarm-seal",
            "swarm-this-process",
            "swarm-build-version",
            "swarm-types",
            "swarm-proto",
            "swarm-files",
            "swarm-failure",
            "swarm-syntax",
            "swarm-trace",
            "swarm-transport",
            "swarm-api-docker",
            "swarm-api-grpc",
            "swarm-api-grpc-machine",
            "swarm-manager",
            "swarm-worker",
            "swarm-worker-api",
        ],
    ),
    (
        "swarm-api-grpc",
        &[
            "swarm-control-api",
            "swarm-proto",
            "swarm-store",
            "swarm-trace",
            "swarm-transport",
            "swarm-types",
        ],
    ),
    // Like swarmd, it uses both `manager` and `worker`: Docker's API covers cluster and machine.
    (
        "swarm-api-docker",
        &[
            "swarm-background",
            "swarm-selection",
            "swarm-control-api",
            "swarm-docker-wire",
            "swarm-dockerfile",
            "swarm-events",
            "swarm-failure",
            "swarm-oci",
            "swarm-proto",
            "swarm-registry",
            "swarm-seal",
            "swarm-store",
            "swarm-syntax",
            "swarm-transport",
            "swarm-types",
            "swarm-worker-api",
        ],
    ),
    (
        "swarmctl",
        &[
            "swarm-background",
            "swarm-http-once",
            "swarm-build-version",
            "swarm-compose",
            "swarm-ctl-client",
            "swarm-ctl-fleet",
            "swarm-ctl-local",
            "swarm-dashboard",
            "swarm-docker-wire",
            "swarm-failure",
            "swarm-files",
            "swarm-findings",
            "swarm-host-check",
            "swarm-identity",
            "swarm-project-files",
            "swarm-proto",
            "swarm-registry",
            "swarm-report",
            "swarm-seal",
            "swarm-selection",
            "swarm-syntax",
            "swarm-this-process",
            "swarm-trace",
            "swarm-types",
        ],
    ),
    (
        "swarm-ctl-client",
        &[
            "swarm-docker-wire",
            "swarm-failure",
            "swarm-files",
            "swarm-findings",
            "swarm-identity",
            "swarm-proto",
            "swarm-registry",
            "swarm-report",
            "swarm-selection",
            "swarm-signature",
            "swarm-syntax",
            "swarm-template",
            "swarm-trace",
            "swarm-transport",
            "swarm-types",
        ],
    ),
    // The next two do not use each other, so that they compile in parallel.
    (
        "swarm-ctl-fleet",
        &[
            "swarm-background",
            "swarm-ctl-client",
            "swarm-failure",
            "swarm-findings",
            "swarm-oci",
            "swarm-proto",
            "swarm-registry",
            "swarm-signature",
            "swarm-this-process",
            "swarm-types",
        ],
    ),
    (
        "swarm-ctl-local",
        &[
            "swarm-background",
            "swarm-archive",
            "swarm-compose",
            "swarm-ctl-client",
            "swarm-docker-wire",
            "swarm-dockerfile",
            "swarm-failure",
            "swarm-files",
            "swarm-oci",
            "swarm-proto",
            "swarm-registry",
            "swarm-report",
            "swarm-selection",
            "swarm-signature",
            "swarm-syntax",
            "swarm-types",
        ],
    ),
    ("swarm-dashboard", &["swarm-types", "swarm-proto", "swarm-syntax", "swarm-report"]),
    ("swarm-report", &["swarm-types", "swarm-proto", "swarm-syntax", "swarm-findings"]),
];

/// Crates, each with the third-party crates that it may use. Unlisted crates have no limit.
const ALLOWED_EXTERNAL: &[(&str, &[&str])] = &[
    (
        "swarm-types",
        &[
            "encoding_rs",
            "getrandom",
            "hex",
            "ipnet",
            "parking_lot",
            "regex-lite",
            "serde",
            "serde_json",
            "strsim",
            "thiserror",
            "time",
            "zeroize",
        ],
    ),
    // This crate and the following parsers and formats do no I/O.
    ("swarm-oci", &["hex", "ring", "serde", "serde_json", "thiserror"]),
    ("swarm-syntax", &["serde_json"]),
    ("swarm-selection", &["regex-lite", "thiserror"]),
    ("swarm-docker-wire", &["base64", "ipnet", "serde", "serde_json", "thiserror"]),
    ("swarm-compose", &["indexmap", "ipnet", "serde_json", "strsim"]),
    ("swarm-yaml", &["granit-parser", "indexmap"]),
    ("swarm-dockerfile", &["serde_json", "thiserror"]),
    // It has no async code, so it must use neither tokio nor tonic.
    (
        "swarm-identity",
        &[
            "base64",
            "chacha20poly1305",
            "getrandom",
            "parking_lot",
            "pem",
            "pkcs8",
            "rcgen",
            "rustls",
            "sha2",
            "subtle",
            "thiserror",
            "time",
            "tracing",
            "x509-parser",
            "zeroize",
        ],
    ),
    ("swarm-allocator", &["ipnet"]),
    ("swarm-scheduler", &[]),
    ("swarm-volumes", &[]),
    // jiff reads no files here, because the time zones are compiled into the program.
    ("swarm-orchestrator", &["croner", "jiff"]),
    (
        "swarm-store",
        &["arc-swap", "imbl", "ipnet", "parking_lot", "prost", "thiserror", "tokio", "tracing"],
    ),
];

/// A package of the workspace and the packages it uses, except in tests.
pub(crate) struct Package {
    name: String,
    /// Its directory in the workspace.
    directory: String,
    /// The directory and the name of each package of the workspace that it uses.
    internal: Vec<(String, String)>,
    external: Vec<String>,
}

/// Adds every dependency that a package must not have to `problems`.
pub(crate) fn check_dependencies(packages: &[Package], problems: &mut Vec<String>) {
    for package in packages {
        let name = &package.name;
        for (directory, used) in &package.internal {
            let top_dirs = [&package.directory, directory].map(|path| path.split('/').next());
            if matches!(
                top_dirs,
                [Some("manager"), Some("worker")] | [Some("worker"), Some("manager")]
            ) {
                problems.push(format!("{name} uses {used}: managers and workers are separate"));
            }
            let dependency = (package.directory.as_str(), directory.as_str());
            let is_allowed = directory == MACHINE_API || dependency == STREAMS_DEPENDENCY;
            if matches!(top_dirs, [Some("api" | "ctl"), Some("worker")]) && !is_allowed {
                problems.push(format!("{name} uses {used}: front ends only call {MACHINE_API}"));
            }
        }
        let internal: Vec<&String> = package.internal.iter().map(|(_, name)| name).collect();
        let external: Vec<&String> = package.external.iter().collect();
        for (rules, used_names) in [(ALLOWED_INTERNAL, internal), (ALLOWED_EXTERNAL, external)] {
            let Some((_, allowed)) = rules.iter().find(|(limited, _)| limited == name) else {
                continue;
            };
            for used in used_names.iter().filter(|used| !allowed.contains(&used.as_str())) {
                problems.push(format!("{name} uses {used}: allowed are {allowed:?}"));
            }
        }
    }
}

/// The packages of the workspace, according to cargo.
pub(crate) fn packages(root: &Path) -> Result<Vec<Package>> {
    let metadata = build::metadata(&["--no-deps", "--offline"])?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let relative = |path: &Path| path.strip_prefix(root).unwrap_or(path).display().to_string();
    let mut packages = Vec::new();
    for package in metadata["packages"].as_array().context("packages")? {
        let manifest = text(&package["manifest_path"]);
        let mut found = Package {
            name: text(&package["name"]),
            directory: relative(Path::new(&manifest).parent().context("manifest_path")?),
            internal: Vec::new(),
            external: Vec::new(),
        };
        for used in package["dependencies"].as_array().context("dependencies")? {
            let name = text(&used["name"]);
            // Only dev and build dependencies have a kind.
            if !used["kind"].is_null() {
                continue;
            }
            match used["path"].as_str() {
                _ if ALLOWED_EVERYWHERE.contains(&name.as_str()) => {}
                Some(path) => found.internal.push((relative(Path::new(path)), name)),
                None => found.external.push(name),
            }
        }
        packages.push(found);
    }
    Ok(packages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_dependencies_are_reported() {
        let package = |name: &str, directory: &str| Package {
            name: name.to_owned(),
            directory: directory.to_owned(),
            internal: vec![],
            external: vec![],
        };
        let agent = ("worker/agent".to_owned(), "swarm-agent".to_owned());
        let packages = [
            Package { internal: vec![agent], ..package("swarm-dispatcher", "manager/dispatcher") },
            Package {
                external: vec!["tokio".to_owned()],
                ..package("swarm-scheduler", "manager/scheduler")
            },
            package("swarm-types", "base/types"),
        ];
        let mut problems = Vec::new();
        check_dependencies(&packages, &mut problems);
        assert_eq!(problems.len(), 2, "{problems:#?}");
    }

    #[test]
    fn front_ends_only_use_the_api_of_the_machine() {
        for (front_end, used, is_allowed) in [
            ("api/docker", "worker/api", true),
            ("api/docker", "worker", false),
            ("api/docker", "worker/runtime", false),
            ("api/new", "worker/image", false),
            ("api/grpc/machine", "worker/runtime", true),
            ("api/grpc/machine", "worker/local", false),
        ] {
            let package = Package {
                name: "front-end".to_owned(),
                directory: front_end.to_owned(),
                internal: vec![(used.to_owned(), "used".to_owned())],
                external: vec![],
            };
            let mut problems = Vec::new();
            check_dependencies(&[package], &mut problems);
            assert_eq!(problems.is_empty(), is_allowed, "{front_end} {used}");
        }
    }
}
