//! The `manifest` commands, which talk to a registry directly, and not through the daemon.

use serde_json::Value;
use test_registry::{Registry, Settings, TestImage};

use super::*;
use crate::access::{ok_with_home, run_with_home};

fn image(architecture: &str) -> TestImage {
    let no_variant = "";
    TestImage::new().platform("linux", architecture, no_variant)
}

fn architectures(index: &Value) -> Vec<&str> {
    let manifests = index["manifests"].as_array().into_iter().flatten();
    manifests.filter_map(|manifest| manifest["platform"]["architecture"].as_str()).collect()
}

#[test]
fn manifests_of_all_platforms_are_shown() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let registry = runtime.block_on(Registry::start(Settings::default())).unwrap();
    registry.push("team/web", "single", &image("arm64"));
    registry.push_index("team/web", "multi", &[image("amd64"), image("arm64")]);
    let daemon = Daemon::start();
    let inspect = |flags: &str, tag: &str| -> Value {
        let line = format!("manifest inspect {flags} {}/team/web:{tag}", registry.host());
        let text = ok(&daemon, &line);
        assert!(text.contains("\n\t"), "the JSON is indented with tabs: {text}");
        serde_json::from_str(&text).unwrap()
    };
    assert_eq!(inspect("", "single")["schemaVersion"], 2);
    let single = inspect("--verbose", "single");
    assert_eq!(single["Descriptor"]["platform"]["architecture"], "arm64");
    assert!(single["OCIManifest"]["config"].is_object(), "{single}");
    // `push_index` adds an attestation manifest first, which has the platform "unknown".
    assert_eq!(architectures(&inspect("", "multi")), ["unknown", "amd64", "arm64"]);
    assert_eq!(inspect("-v", "multi").as_array().unwrap().len(), 3);
    let missing = format!("manifest inspect {}/team/nope", registry.host());
    assert!(fails(&daemon, &missing, FAILURE).contains("not found in registry"));
}

#[test]
fn manifest_list_combines_images_of_several_repositories() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let registry = runtime.block_on(Registry::start(Settings::default())).unwrap();
    registry.push("team/web", "amd64", &image("amd64"));
    let arm_digest = registry.push("other/web", "arm", &image("arm"));
    registry.push_index("other/web", "index", &[image("s390x")]);
    let home = tempfile::tempdir().unwrap();
    let to_command = |text: &str| format!("manifest {text}").replace("REGISTRY", &registry.host());
    let succeeds = |text: &str| ok_with_home(home.path(), &to_command(text));
    let fails_with = |text: &str, reason: &str| {
        let error = stderr_of(&run_with_home(home.path(), &to_command(text)));
        assert!(error.contains(reason), "{text}: {error}");
    };
    fails_with("create REGISTRY/team/web:1 REGISTRY/team/web:amd64 REGISTRY/nope", "not found");
    fails_with("push REGISTRY/team/web:1", "does not exist");
    succeeds("create REGISTRY/team/web:1 REGISTRY/team/web:amd64 REGISTRY/other/web:arm");
    fails_with("create REGISTRY/team/web:1 REGISTRY/other/web:index", "--amend");
    succeeds("create -a REGISTRY/team/web:1 REGISTRY/other/web:index REGISTRY/team/web:amd64");
    succeeds("annotate --variant v7 REGISTRY/team/web:1 REGISTRY/other/web:arm");
    fails_with("annotate --os linux REGISTRY/team/web:1 REGISTRY/nope", "not in the list");
    // The kernel's name of an architecture is refused, with a hint to the name that images use.
    fails_with("annotate --arch aarch64 REGISTRY/team/web:1 REGISTRY/other/web:arm", "arm64");
    let local_list: Value = serde_json::from_str(&succeeds("inspect REGISTRY/team/web:1")).unwrap();
    // `create -a` has added s390x, and has moved the repeated amd64 to the end.
    assert_eq!(architectures(&local_list), ["arm", "s390x", "amd64"]);
    assert_eq!(local_list["manifests"][0]["platform"]["variant"], "v7");
    assert_eq!(local_list["manifests"][0]["digest"], arm_digest.to_string());

    let printed = succeeds("push --purge REGISTRY/team/web:1");
    let (_media_type, pushed) = registry.manifest("team/web", "1").unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&pushed).unwrap(), local_list);
    assert!(printed.ends_with(&format!("\n{}\n", oci::Digest::of(&pushed))), "{printed}");
    // `--purge` has removed the local list.
    fails_with("rm REGISTRY/team/web:1", "does not exist");
}
