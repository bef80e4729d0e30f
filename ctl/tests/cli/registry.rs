//! Commands that use a registry without the daemon.

use serde_json::Value;
use test_registry::{Registry, Settings, TestImage};

use super::*;
use crate::access::{home_ok, run_with_home};

const NO_VARIANT: &str = "";

#[test]
fn manifests_of_all_platforms_are_shown() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let registry = runtime.block_on(Registry::start(Settings::default())).unwrap();
    let image = |architecture| TestImage::new().platform("linux", architecture, NO_VARIANT);
    // Tag 1 is a single image, and tag 2 an index for two platforms.
    registry.push("team/web", "1", &image("arm64"));
    registry.push_index("team/web", "2", &[image("amd64"), image("arm64")]);
    let daemon = Daemon::start();
    let inspect = |flags: &str, tag: &str| -> Value {
        let line = format!("manifest inspect {flags} {}/team/web:{tag}", registry.host());
        let text = ok(&daemon, &line);
        assert!(text.contains("\n\t"), "the JSON is indented with tabs: {text}");
        serde_json::from_str(&text).unwrap()
    };
    assert_eq!(inspect("", "1")["schemaVersion"], 2);
    let single = inspect("--verbose", "1");
    assert_eq!(single["Descriptor"]["platform"]["architecture"], "arm64");
    assert!(single["OCIManifest"]["config"].is_object(), "{single}");
    let list = inspect("", "2");
    let found = list["manifests"].as_array().unwrap();
    let platforms: Vec<_> =
        found.iter().filter_map(|manifest| manifest["platform"]["architecture"].as_str()).collect();
    // `push_index` adds an attestation manifest first, which has the platform "unknown".
    assert_eq!(platforms, ["unknown", "amd64", "arm64"]);
    assert_eq!(inspect("-v", "2").as_array().unwrap().len(), 3);
    let missing = format!("manifest inspect {}/team/nope", registry.host());
    assert!(fails(&daemon, &missing, FAILURE).contains("not found in registry"));
}

#[test]
fn manifest_list_combines_images_of_several_repositories() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let registry = runtime.block_on(Registry::start(Settings::default())).unwrap();
    let image = |architecture| TestImage::new().platform("linux", architecture, NO_VARIANT);
    registry.push("team/web", "amd64", &image("amd64"));
    let arm_digest = registry.push("other/web", "arm", &image("arm"));
    registry.push_index("other/web", "index", &[image("s390x")]);
    let home = tempfile::tempdir().unwrap();
    let line = |text: &str| format!("manifest {}", text.replace("REGISTRY", &registry.host()));
    let succeeds = |text: &str| home_ok(home.path(), &line(text));
    let fails_with = |text: &str, reason: &str| {
        let error = err(&run_with_home(home.path(), &line(text)));
        assert!(error.contains(reason), "{text}: {error}");
    };
    fails_with("create REGISTRY/team/web:1 REGISTRY/team/web:amd64 REGISTRY/nope", "not found");
    fails_with("push REGISTRY/team/web:1", "does not exist");
    succeeds("create REGISTRY/team/web:1 REGISTRY/team/web:amd64 REGISTRY/other/web:arm");
    fails_with("create REGISTRY/team/web:1 REGISTRY/other/web:index", "--amend");
    succeeds("create -a REGISTRY/team/web:1 REGISTRY/other/web:index REGISTRY/team/web:amd64");
    succeeds("annotate --variant v7 REGISTRY/team/web:1 REGISTRY/other/web:arm");
    fails_with("annotate --os linux REGISTRY/team/web:1 REGISTRY/nope", "not in the list");
    fails_with("annotate --arch aarch64 REGISTRY/team/web:1 REGISTRY/other/web:arm", "arm64");
    let local: Value = serde_json::from_str(&succeeds("inspect REGISTRY/team/web:1")).unwrap();
    let entries = local["manifests"].as_array().unwrap();
    let architectures =
        entries.iter().filter_map(|entry| entry["platform"]["architecture"].as_str());
    // `create -a` has added s390x, and has moved the repeated amd64 to the end.
    assert_eq!(architectures.collect::<Vec<_>>(), ["arm", "s390x", "amd64"]);
    assert_eq!(entries[0]["platform"]["variant"], "v7");
    assert_eq!(entries[0]["digest"], arm_digest.to_string());

    let printed = succeeds("push --purge REGISTRY/team/web:1");
    let (_, pushed) = registry.manifest("team/web", "1").unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&pushed).unwrap(), local);
    assert!(printed.ends_with(&format!("\n{}\n", oci::Digest::of(&pushed))), "{printed}");
    // `--purge` has removed the local list.
    fails_with("rm REGISTRY/team/web:1", "does not exist");
}
