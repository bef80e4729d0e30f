//! Plans of Dockerfiles.

use std::path::Path;

use serde_json::{Value, json};
use types::Platform;

use super::*;

fn options() -> PlanOptions {
    PlanOptions {
        target: String::new(),
        args: BTreeMap::new(),
        labels: BTreeMap::new(),
        platform: Platform::new("linux", "amd64"),
        own_platform: Platform::new("linux", "amd64"),
        contexts: BTreeMap::new(),
        network: dockerfile::Network::Default,
        hosts: Vec::new(),
        ignore: dockerfile::Ignore::default(),
        checks_all_stages: false,
        allows_insecure: false,
        allows_host_network: false,
    }
}

/// Plans a Dockerfile. Each base image only has the command `sh`, like that in `tests/builds`.
fn plan_text(text: &[u8], options: &PlanOptions) -> Result<Plan, Error> {
    let mut base = ImageParts::default();
    base.config.cmd = vec!["sh".to_owned()];
    let mut images = BTreeMap::new();
    let mut warnings = Vec::new();
    let file = dockerfile::parse(text)?;
    loop {
        match plan(&file, options, &images, &mut warnings)? {
            Planned::Complete(plan) => return Ok(*plan),
            Planned::Needs(missing) => {
                images.extend(missing.into_iter().map(|(image, _)| (image, base.clone())));
            }
        }
    }
}

/// Compares plans with what BuildKit produced for the cases in `tests/builds`, without containers.
#[test]
fn recorded_configurations_and_histories() {
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/builds");
    let mut compared = 0;
    for entry in std::fs::read_dir(cases).unwrap() {
        let path = entry.unwrap().path();
        // Entries without a `Dockerfile` are scripts, or cases that name theirs with a flag.
        let Ok(text) = std::fs::read(path.join("Dockerfile")) else { continue };
        let recording = std::fs::read(path.join("expected.json")).unwrap();
        let expected: Value = serde_json::from_slice(&recording).unwrap();
        let has_flags_or_second_build = path.join("args").exists() || path.join("again").exists();
        if has_flags_or_second_build || expected["exit"] != json!(0) {
            continue;
        }
        let case = path.display();
        let plan = plan_text(&text, &options()).unwrap_or_else(|error| panic!("{case}: {error}"));
        let mut config = serde_json::to_value(&plan.config).unwrap();
        // The recordings omit the fields of a health check that are zero.
        if let Some(check) = config.get_mut("Healthcheck").and_then(Value::as_object_mut) {
            check.retain(|_, value| *value != json!(0));
        }
        assert_eq!(config, expected["config"], "{case}");
        let history = plan.history.iter().map(|entry| entry.created_by.as_str());
        let entries = expected["history"].as_array().into_iter().flatten();
        let recorded: Vec<_> = entries.map(|entry| entry["created_by"].as_str().unwrap()).collect();
        assert_eq!(history.collect::<Vec<_>>(), recorded, "{case}");
        compared += 1;
    }
    assert!(compared > 50, "only {compared} cases");
}

#[test]
fn only_needed_stages_are_planned() {
    let text = b"FROM a AS one\nRUN 1\nFROM a AS two\nRUN 2\nFROM a\nCOPY --from=one x .\nRUN 3";
    let plan = plan_text(text, &options()).unwrap();
    let titles: Vec<_> = plan.steps.iter().map(|step| step.title.to_string()).collect();
    assert_eq!(
        titles,
        ["[one 2/2] RUN 1", "[stage-2 2/3] COPY --from=one x .", "[stage-2 3/3] RUN 3"]
    );
    let upper_case_target = PlanOptions { target: "TWO".to_owned(), ..options() };
    assert_eq!(plan_text(text, &upper_case_target).unwrap().steps.len(), 1);
}

#[test]
fn keys_spell_networks_and_mounts_as_the_last_release() {
    // The JSON of an operation is part of its cache key, so other texts would invalidate caches.
    // The expected texts are the network, the mount's kind and its sharing; empty for a default.
    for (flags, expected) in [
        ("--mount=target=/a", ["", "bind", ""]),
        ("--network=default --mount=type=cache,target=/a", ["", "cache", ""]),
        ("--network=none --mount=type=cache,target=/a,sharing=shared", ["none", "cache", "shared"]),
        ("--network=host --mount=type=cache,target=/a,sharing=locked", ["host", "cache", "locked"]),
    ] {
        let options = PlanOptions { allows_host_network: true, ..options() };
        let plan = plan_text(format!("FROM a\nRUN {flags} b").as_bytes(), &options).unwrap();
        let key = serde_json::to_value(&plan.steps[0].operation).unwrap();
        let run = &key["Run"];
        let mount = &run["mounts"][0];
        let texts = json!([run["network"], mount["kind"], mount["sharing"]]);
        assert_eq!(texts, json!(expected), "{flags}");
    }
}

#[test]
fn options_of_mounts_have_variables_and_a_default_target() {
    let text = b"FROM a\nWORKDIR /src\nARG T=Cache U=5 S=locked\nRUN --mount=type=$T,uid=${U},sharing=$S b";
    let plan = plan_text(text, &options()).unwrap();
    let [_workdir_step, run_step] = &plan.steps[..] else { panic!("{:?}", plan.steps) };
    let operation = serde_json::to_value(&run_step.operation).unwrap();
    let mount = &operation["Run"]["mounts"][0];
    assert_eq!(
        json!([mount["kind"], mount["target"], mount["uid"], mount["sharing"]]),
        json!(["cache", "/src", 5, "locked"])
    );
}

#[test]
fn commands_need_no_json_after_an_own_or_inherited_shell() {
    for (stages, is_warned) in [
        ("FROM a", true),
        ("FROM a\nSHELL [\"s\"]", false),
        ("FROM a AS b\nSHELL [\"s\"]\nFROM b", false),
        ("FROM a AS b\nSHELL [\"s\"]\nFROM a", true),
    ] {
        // The directive turns the warning about a `CMD` in shell form into an error.
        let text = format!("# check=error=true\n{stages}\nCMD serve");
        assert_eq!(plan_text(text.as_bytes(), &options()).is_err(), is_warned, "{stages}");
    }
}

#[test]
fn stages_can_be_for_other_systems() {
    let plan = plan_text(b"FROM --platform=darwin/arm64 a", &options()).unwrap();
    assert!(matches!(plan.result, Source::Image(image) if image.platform == "darwin/arm64"));
}

#[test]
fn invalid_plans_name_their_lines() {
    for (text, line, message) in [
        ("FROM a AS z\nCOPY --from=b x .\nFROM a AS b\nFROM z", 2, "cannot copy from stage \"b\""),
        ("FROM a\nEXPOSE 80/nope", 2, "invalid port: \"80/nope\": invalid proto: nope"),
        ("FROM a\nSTOPSIGNAL NOPE", 2, "invalid signal: NOPE"),
        ("ARG I\nFROM $I", 2, "base name ($I) should not be blank"),
        ("FROM a\nCOPY --chmod=99 a b", 2, "invalid chmod parameter: '99'"),
        ("FROM a\nRUN --network=host a", 2, "network.host is not allowed"),
        ("FROM a\nRUN --security=insecure a", 2, "security.insecure is not allowed"),
        ("FROM --platform=linus/amd64 a", 1, "platform \"linus/amd64\" is not supported"),
        ("FROM a\nRUN --mount=type=bind a", 2, "invalid mount target"),
        ("FROM a\nRUN --mount=target=/a,uid=$U a", 2, "invalid value"),
        ("FROM a\nADD ftp://example.com/a /b", 2, "URLs with \"ftp\" are not supported"),
    ] {
        let error = plan_text(text.as_bytes(), &options()).unwrap_err();
        assert_eq!(error.lines, Some(Lines::at(line)), "{text}");
        assert!(error.message.starts_with(message), "{}", error.message);
    }
}
