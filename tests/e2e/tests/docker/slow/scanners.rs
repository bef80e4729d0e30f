//! Trivy and Syft list the packages of an image through Docker's socket. These scans need no
//! database of vulnerabilities, which they would have to download.

use harness::clients::Client;
use harness::docker::Docker;
use harness::{HostOptions, run, words};
use serde_json::Value;

/// An image that looks like Alpine Linux to scanners. Its last layer upgrades its only package.
const DOCKERFILE: &str = r#"FROM busybox:1
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /lib/apk/db /etc && echo 3.20.0 > /etc/alpine-release && \
    printf 'P:zlib\nV:1.2.11-r0\n\n' > /lib/apk/db/installed
RUN sed -i s/1.2.11/1.3.1/ /lib/apk/db/installed
"#;

#[test]
fn scanners_find_the_packages_of_an_image() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let node = lab.node(0);
    let Some(docker) = Docker::new(node) else { return };
    let Some(trivy) = Client::Trivy.install() else { return };
    let Some(syft) = Client::Syft.install() else { return };
    let context = lab.dir().join("context");
    std::fs::create_dir(&context).unwrap();
    std::fs::write(context.join("Dockerfile"), DOCKERFILE).unwrap();
    node.run(&format!("build --tag shop:1 {}", context.display()));
    let image_id = node.run("image inspect --format {{.Id}} shop:1");
    let scan = |program, line: &str| -> Value {
        let mut command = docker.program(program);
        command.args(words(line)).env("SYFT_CHECK_FOR_APP_UPDATE", "false");
        serde_json::from_str(&run(&mut command).unwrap()).unwrap()
    };

    // The scanner of licenses is one that works without the database.
    let trivy_report = scan(
        &trivy,
        "image --quiet --image-src docker --scanners license --list-all-pkgs --offline-scan \
         --skip-version-check --disable-telemetry --format cyclonedx shop:1",
    );
    assert!(trivy_report["metadata"].to_string().contains(image_id.trim()), "{trivy_report}");
    assert_eq!(zlib_versions(&trivy_report["components"]), ["1.3.1-r0"], "{trivy_report}");

    let syft_report = scan(&syft, "scan --quiet --output json docker:shop:1");
    assert_eq!(syft_report["source"]["metadata"]["imageID"], image_id.trim());
    assert_eq!(zlib_versions(&syft_report["artifacts"]), ["1.3.1-r0"], "{syft_report}");
}

fn zlib_versions(packages: &Value) -> Vec<&Value> {
    let packages = packages.as_array().into_iter().flatten();
    let found = packages.filter(|package| package["name"] == "zlib");
    found.map(|package| &package["version"]).collect()
}
