//! Cosign reads the signatures of `swarmctl`, and nodes read those of cosign.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use harness::registry::{LabRegistry, Settings};
use harness::{Lab, missing, run};

use super::{MANAGER, create_service, ctl, fails, load_image, wait_tasks};

/// Installs a version of cosign from conda-forge, or prints why the test is skipped.
fn install(version: &str) -> Option<PathBuf> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("cosign-{version}"));
    let program = dir.join("bin/cosign");
    let mut micromamba = Command::new("micromamba");
    micromamba.args(["create", "--quiet", "--yes", "--channel", "conda-forge", "--prefix"]);
    micromamba.arg(&dir).arg(format!("cosign={version}"));
    if !program.exists()
        && let Err(error) = run(&mut micromamba)
    {
        missing(&format!("cannot install cosign {version} with micromamba: {error:#}"));
        return None;
    }
    Some(program)
}

/// Runs cosign in the network of the lab, with its files in the directory of the lab.
fn cosign(lab: &Lab, program: &Path, line: &str) -> Result<String> {
    let mut cosign = Command::new(program);
    cosign.args(line.split_whitespace()).current_dir(lab.dir());
    cosign.env_clear().env("HOME", lab.dir()).env("COSIGN_PASSWORD", "secret");
    // Keeps cosign from fetching its roots of trust from Sigstore's public TUF repository.
    cosign.env("TUF_MIRROR", format!("file://{}", lab.dir().display()));
    lab.outside(|| run(&mut cosign))
}

#[test]
fn cosign_and_swarm_verify_each_other() {
    let Some(cosign_2) = install("2.6") else { return };
    let Some(cosign_3) = install("3.0") else { return };
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap(); // One manager and no workers.
    let registry = LabRegistry::start(&lab, Settings::default()).unwrap();
    cosign(&lab, &cosign_3, "generate-key-pair").unwrap();
    let key_dir = lab.dir().display();
    ctl(&lab, MANAGER, &format!("update --trusted-key {key_dir}/cosign.pub")).unwrap();
    let push = |name: &str, push_flags: &str| {
        let image = format!("{}/{name}:1", registry.host());
        load_image(&lab, name, &image); // The name also serves as the version of the image.
        ctl(&lab, MANAGER, &format!("image push {push_flags} {image}")).unwrap();
        image
    };

    // Cosign accepts our signature. Tests never use Sigstore's public transparency log (`tlog`).
    let image = push("own", &format!("--sign-by {key_dir}/cosign.key"));
    let verify = "verify --key cosign.pub --insecure-ignore-tlog --allow-http-registry";
    for program in [&cosign_2, &cosign_3] {
        cosign(&lab, program, &format!("{verify} {image}")).unwrap();
    }

    let flags_v2 = "--yes --tlog-upload=false --allow-http-registry";
    let flags_v3 = &format!("{flags_v2} --use-signing-config=false");
    // The signature of `swarmctl` stays valid when cosign adds one with another key.
    cosign(&lab, &cosign_3, "generate-key-pair --output-key-prefix other").unwrap();
    cosign(&lab, &cosign_3, &format!("sign --key other.key {flags_v3} {image}")).unwrap();
    cosign(&lab, &cosign_3, &format!("{verify} {image}")).unwrap();

    // An attestation by the trusted key does not count as a signature.
    let image = push("attested", "");
    std::fs::write(lab.dir().join("scan.json"), "{}").unwrap();
    let predicate = "--type https://example.com/scan --predicate scan.json";
    let attest = format!("attest --key cosign.key {flags_v3} {predicate} {image}");
    cosign(&lab, &cosign_3, &attest).unwrap();
    fails(&lab, &format!("image verify {image}"), "is not signed");

    // Cosign 2 stores a signature under a tag, and cosign 3 as a bundle that refers to the image.
    let check_signed_by = |name: &str, program: &Path, flags: &str| {
        let image = push(name, "");
        fails(&lab, &format!("image verify {image}"), "is not signed");
        cosign(&lab, program, &format!("sign --key cosign.key {flags} {image}")).unwrap();
        ctl(&lab, MANAGER, &format!("image verify --remote {image}")).unwrap();
        create_service(&lab, name, &image);
        wait_tasks(&lab, name, "Running");
    };
    check_signed_by("tag", &cosign_2, flags_v2);
    check_signed_by("bundle", &cosign_3, flags_v3);
    // The registry now lacks the API that lists the bundles of an image.
    registry.inner().add_fault("missing on=referrers");
    check_signed_by("without-referrers", &cosign_3, flags_v3);
}
