//! The projects in `tests/e2e/projects` are built, run and answer. Their base images are made of
//! Debian packages: `NAME-runtime:1` runs programs of a language, and `NAME-sdk:1` also has its
//! tools.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use harness::image::{WEB_PORT, write_image};
use harness::layer::{Layer, LayerFiles};
use harness::{Lab, applications, run, wait_ok};
use serde_json::json;

const PATH: &str = "PATH=/usr/local/bin:/usr/bin:/usr/sbin:/usr/lib/jvm/default-java/bin";

/// Two nodes with the base images of a language.
struct Swarm {
    lab: Lab,
    language: &'static str,
}

impl Swarm {
    /// `runtime` and `tools` are names of Debian packages. Returns `None` if the test is skipped.
    fn new(language: &'static str, runtime: &[&str], tools: &[&str]) -> Option<Self> {
        let mut lab = harness::lab()?;
        let packages = applications::download(Path::new(env!("CARGO_TARGET_TMPDIR")), |debian| {
            let runtime = match runtime {
                [] => vec![],
                names => debian.packages(names)?,
            };
            Ok((debian.base()?, runtime, debian.packages(tools)?))
        });
        let (base, runtime, mut tools) = packages?;
        // The tools' layer lies on the runtime's layer, so it omits the runtime's packages.
        tools.retain(|tool| runtime.iter().all(|file| file.file_name() != tool.file_name()));
        lab.form_swarm(1, 1).unwrap(); // One manager and one worker.
        let base = applications::base(&base).unwrap();
        let layers = [&base, &layer(&runtime).unwrap(), &layer(&tools).unwrap()];
        let archive = lab.dir().join("base.tar");
        for (kind, layers) in [("runtime", &layers[..2]), ("sdk", &layers[..])] {
            let name = format!("{language}-{kind}:1");
            write_image(&name, &json!({"Env": [PATH]}), layers, &archive).unwrap();
            for node in lab.nodes() {
                node.run(&format!("image load {}", archive.display()));
            }
        }
        Some(Self { lab, language })
    }

    /// Builds a new copy of the project on the node with this index, with further `options` of
    /// `swarmctl build`. Returns the digest of the image.
    fn build(&self, node: usize, options: &str) -> String {
        let node = self.lab.node(node);
        let language = self.language;
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("projects");
        let dir = tempfile::tempdir_in(self.lab.dir()).unwrap();
        let context = dir.path().join("context");
        run(Command::new("cp").arg("-r").args([&project.join(language), &context])).unwrap();
        let metadata = dir.path().join("metadata.json");
        let files = format!("--metadata-file {} {}", metadata.display(), context.display());
        let epoch = "--build-arg SOURCE_DATE_EPOCH=1700000000";
        node.run(&format!("build -t {language}-shop:1 {epoch} {options} {files}"));
        let metadata = std::fs::read(metadata).unwrap();
        let metadata: serde_json::Value = serde_json::from_slice(&metadata).unwrap();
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

    fn assert_reproducible_and_serves(&self) {
        assert_eq!(self.build(0, ""), self.build(1, ""));
        self.assert_serves();
    }
}

fn layer(packages: &[PathBuf]) -> Result<Layer> {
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
    if let Some(swarm) = Swarm::new("c", &[], &["gcc", "libc6-dev", "make"]) {
        swarm.assert_reproducible_and_serves();
    }
}

#[test]
fn go_with_vendored_modules() {
    if let Some(swarm) = Swarm::new("go", &[], &["golang-go"]) {
        swarm.assert_reproducible_and_serves();
    }
}

#[test]
fn java_with_a_jar() {
    if let Some(swarm) = Swarm::new("java", &["default-jre-headless"], &["default-jdk-headless"]) {
        swarm.assert_reproducible_and_serves();
    }
}

#[test]
fn node_with_npm() {
    if let Some(swarm) = Swarm::new("node", &["nodejs"], &["npm"]) {
        swarm.assert_reproducible_and_serves();
    }
}

#[test]
fn rust_with_vendored_crates() {
    if let Some(swarm) = Swarm::new("rust", &[], &["cargo"]) {
        swarm.assert_reproducible_and_serves();
    }
}

#[test]
fn python_with_a_package_from_a_server() {
    let Some(swarm) = Swarm::new("python", &["python3"], &["python3-pip", "python3-wheel"]) else {
        return;
    };
    let lab = &swarm.lab;
    let name = "greeting-1.0-py3-none-any.whl";
    let wheels = lab.dir().join("wheels");
    swarm.build(1, &format!("--target wheels --output {}", wheels.display()));
    let wheel = std::fs::read(wheels.join(name)).unwrap();
    let [address, _ipv6] = lab.outside_addresses();
    let listener = lab.outside(|| Ok(TcpListener::bind((address, 0))?)).unwrap();
    let url = format!("http://{}/{name}", listener.local_addr().unwrap());
    // Serves the wheel for one request.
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
