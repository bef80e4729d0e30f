//! The comparison with the recordings, and the checks of the files that it reads.

use harness::cgroup::has_controllers;
use harness::{HostOptions, has_containers};

use crate::compare::compare;
use crate::engine::CLIENTS;
use crate::replay::CONTROLLERS;
use crate::{files, replay};

const PAGE: &str = "../../docs/reference/compatibility.md";
const BEGIN: &str = "<!-- rows: written by `SWARM_WRITE_DOCS=1 cargo xtask test -p swarm-conformance reference_page` -->\n";
const END: &str = "<!-- end of the rows -->\n";

/// The variable `SCENARIO` limits the test to scenarios whose `FILE/NAME` starts with its value.
#[test]
fn swarmd_answers_as_docker_did() {
    if !HostOptions::default().is_testable() || !has_containers() {
        return;
    }
    if CLIENTS.iter().any(|client| client.install().is_none()) {
        return;
    }
    // This only reports the scenarios that `replay` omits. The others run in any case.
    has_controllers(&CONTROLLERS);
    let prefix = std::env::var("SCENARIO").unwrap_or_default();
    let report = replay(&prefix).unwrap();
    let failure_lines = report.failures.concat();
    assert!(failure_lines.is_empty(), "{failure_lines}{} other scenarios agree", report.agreeing);
}

#[test]
fn each_scenario_has_a_current_recording() {
    let suites = files::suites(files::ALL_SUITES).unwrap();
    assert!(!suites.is_empty());
    for suite in suites {
        let recording = files::recording(&suite).expect("the recording is current");
        assert!(recording.versions.starts_with("dockerd "), "{}", suite.name);
    }
}

#[test]
fn one_changed_field_is_a_failure() {
    let suite = &files::suites(&["fields"]).unwrap()[0];
    let recording = files::recording(suite).unwrap();
    let recorded = recording.outcomes("PidsLimit").unwrap();
    assert!(compare(recorded, recorded).is_empty());

    let mut changed = recorded.to_vec();
    // The first step creates the container, and the second inspects it.
    let inspection = &mut changed[1];
    *inspection.facts.get_mut("HostConfig.PidsLimit").unwrap() = "51".to_owned();
    let mut differences = compare(recorded, &changed);
    files::accepted().unwrap().remove_from("fields/PidsLimit", &mut differences);
    let texts: Vec<_> = differences.iter().map(ToString::to_string).collect();
    assert_eq!(texts, ["HostConfig.PidsLimit: 50 in Docker, 51 here"]);
}

#[test]
fn reference_page_contains_the_accepted_differences() {
    let text = files::read(PAGE).unwrap();
    let (before, rest) = text.split_once(BEGIN).expect("the beginning of the rows");
    let (shown, after) = rest.split_once(END).expect("the end of the rows");
    let tables = files::accepted().unwrap().tables();
    if std::env::var_os("SWARM_WRITE_DOCS").is_some() && shown != tables {
        std::fs::write(files::path(PAGE), format!("{before}{BEGIN}{tables}{END}{after}")).unwrap();
    } else {
        assert!(shown == tables, "{PAGE} is outdated: {BEGIN}");
    }
}
