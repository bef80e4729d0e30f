//! Builds and runs the projects in `tests/e2e/projects`. Their base images are made of Debian
//! packages: `NAME-runtime:1` runs programs of a language, and `NAME-sdk:1` also has its tools.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use harness::image::{WEB_PORT, write_image};
use harness::layer::{Layer, LayerFiles};
use harness::{Lab, applications, run, wait_ok};
use serde_json::{Value, json};

const PATH_VARIABLE: &str = "PATH=/usr/local/bin:/usr/bin:/usr/sbin:/usr/lib/jvm/default-java/bin";

/// Two nodes with the base images of a language.
struct Swarm {
    lab: Lab,
    language: &'static str,
}

impl Swarm {
    /// `runtime` and `tools` are names of Debian packages. Returns `None` if the test is skipped.
    fn new(language: &'static str, runtime: &[&str], tools: &[&str]) -> Option<Self> {
        let mut lab = harness::lab()?;
        let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let (base_files, runtime_files, mut tool_files) =
            applications::download(cache, |debian| {
                let runtime_files =
                    if runtime.is_empty() { vec![] } else { debian.packages(runtime)? };
                Ok((debian.base()?, runtime_files, debian.packages(tools)?))
            })?;
        // The tools' layer lies on the runtime's layer, so it omits the runtime's packages.
        tool_files
            .retain(|tool| runtime_files.iter().all(|file| file.file_name() != tool.file_name()));
        lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
        let base = applications::base(&base_files).unwrap();
        let runtime_layer = layer_of_packages(&runtime_files).unwrap();
        let tool_layer = layer_of_packages(&tool_files).unwrap();
        let archive = lab.dir().join("base.tar");
        let sdk_layers = [&base, &runtime_layer, &tool_layer];
        for (kind, layers) in [("runtime", &[&base, &runtime_layer][..]), ("sdk", &sdk_layers)] {
            let name = format!("{language}-{kind}:1");
            write_image(&name, &json!({"Env": [PATH_VARIABLE]}), layers, &archive).unwrap();
            for node in lab.nodes() {
                node.run(&format!("image load {}", archive.display()));
            }
        }
        Some(Self { lab, language })
    }

    /// Builds the project on a node, with further `options` of `swarmctl build`. Returns the digest
    /// of the image, which must not depend on the file times of this new copy.
    fn build(&self, node_index: usize, options: &str) -> String {
        let node = self.lab.node(node_index);
        let language = self.language;
        let projects = Path::new(env!("CARGO_MANIFEST_DIR")).join("projects");
        let dir = tempfile::tempdir_in(self.lab.dir()).unwrap();
        let context = dir.path().join("context");
        run(Command::new("cp").arg("-r").args([&projects.join(language), &context])).unwrap();
        let metadata_file = dir.path().join("metadata.json");
        let paths = format!("--metadata-file {} {}", metadata_file.display(), context.display());
        let epoch_flag = "--build-arg SOURCE_DATE_EPOCH=1700000000";
        node.run(&format!("build -t {language}-shop:1 {epoch_flag} {options} {paths}"));
        let metadata: Value =
            serde_json::from_slice(&std::fs::read(metadata_file).unwrap()).unwrap();
        metadata["containerimage.digest"].as_str().unwrap().to_owned()
    }

    /// Runs the image on both nodes, and checks its response.
    fn assert_serves(&self) {
        let lab = &self.lab;
        let language = self.language;
        let create = "service create --detach --name shop --mode global --network host";
        lab.node(0).run(&format!("{create} {language}-shop:1"));
        for node in lab.nodes() {
            let page = wait_ok("an answer", || {
                let page = lab.fetch(node.address(), WEB_PORT, "/");
                page.with_context(|| lab.node(0).run("service ps --no-trunc shop"))
            });
            assert_eq!(page.trim(), format!("hello from {language}"));
        }
    }
}

fn check_project(language: &'static str, runtime: &[&str], tools: &[&str]) {
    let Some(swarm) = Swarm::new(language, runtime, tools) else { return };
    assert_eq!(swarm.build(0, ""), swarm.build(1, ""), "both nodes must build the same image");
    swarm.assert_serves();
}

fn layer_of_packages(packages: &[PathBuf]) -> Result<Layer> {
    let mut files = LayerFiles::default();
    for package in packages {
        files.add_package(package)?;
    }
    // Packages are only unpacked, so the link `cc` that gcc's install script creates is missing.
    files.add_file("usr/bin/cc", 0o755, b"#!/bin/sh\nexec gcc \"$@\"\n")?;
    files.finish()
}

#[test]
fn c_with_make() {
    check_project("c", &[], &["gcc", "libc6-dev", "make"]);
}

#[test]
fn go_with_vendored_modules() {
    check_project("go", &[], &["golang-go"]);
}

#[test]
fn java_with_a_jar() {
    check_project("java", &["default-jre-headless"], &["default-jdk-headless"]);
}

#[test]
fn node_with_npm() {
    check_project("node", &["nodejs"], &["npm"]);
}

#[test]
fn rust_with_vendored_crates() {
    check_project("rust", &[], &["cargo"]);
}

#[test]
fn python_with_a_package_from_a_server() {
    let Some(swarm) = Swarm::new("python", &["python3"], &["python3-pip", "python3-wheel"]) else {
        return;
    };
    let lab = &swarm.lab;
    let name = "greeting-1.0-py3-none-any.whl";
    let wheels = lab.dir().join("wheels");
    // The project's own stage `wheels` builds the package that the test then serves.
    swarm.build(1, &format!("--target wheels --output {}", wheels.display()));
    let wheel = std::fs::read(wheels.join(name)).unwrap();
    let [address, _ipv6] = lab.outside_addresses();
    let listener = lab.outside(|| Ok(TcpListener::bind((address, 0))?)).unwrap();
    let url = format!("http://{}/{name}", listener.local_addr().unwrap());
    // This thread answers one request with the wheel, after it has skipped the head of the request.
    let server = std::thread::spawn(move || -> Result<()> {
        let (mut client, _) = listener.accept()?;
        let mut head = BufReader::new(&client).lines();
        while head.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
        write!(client, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n", wheel.len())?;
        Ok(client.write_all(&wheel)?)
    });
    swarm.build(0, &format!("--build-arg GREETING={url}"));
    server.join().unwrap().unwrap();
    swarm.assert_serves();
}
