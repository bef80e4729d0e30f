//! Writes and checks `docs/reference/compose.md`: converts a file with and without each key, for
//! `compose up` and for a stack, and compares the results.

mod outcome;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::iter::Peekable;

use serde_json::{Value, json};

use super::{COMPOSE_STACK, DOCKER_STACK};
use crate::Target;
use outcome::Outcome;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/compose.md");

const INTRODUCTION: &str = include_str!("reference/introduction.txt");

/// A [`Sample`] for each key of compose files, one per line.
const SAMPLES: &str = include_str!("reference/samples.txt");

/// The keys in the samples that stand for a free name; `other` is a service, and `nofile` a ulimit.
const PLACEHOLDER_NAMES: [&str; 3] = ["NAME", "other", "nofile"];

thread_local! {
    /// The paths that [`record`] collects; `None` unless a test has turned the recording on.
    static LOOKED_UP: RefCell<Option<BTreeSet<String>>> = const { RefCell::new(None) };
}

/// Records that the crate has looked up a key in the map at `path`. `Fields::get` calls this.
pub(crate) fn record(path: &str, key: &str) {
    LOOKED_UP.with_borrow_mut(|paths| {
        if let Some(paths) = paths {
            paths.insert(format!("{path}.{key}").trim_start_matches('.').to_owned());
        }
    });
}

#[test]
fn reference_page_contains_all_keys() {
    let page = render_page(&all_rows());
    if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(PAGE).unwrap() == page,
        "docs/reference/compose.md is outdated: run `SWARM_WRITE_DOCS=1 cargo xtask test -p \
         swarm-compose reference_page` and commit the change"
    );
}

#[test]
fn every_key_that_is_looked_up_has_a_sample() {
    LOOKED_UP.set(Some(BTreeSet::new()));
    let rows = all_rows();
    let mut paths = LOOKED_UP.take().unwrap();
    assert!(paths.contains("services.NAME.deploy.replicas"), "the recording works");
    // Only the service and network `NAME` have samples. Others, such as `default`, repeat the keys.
    paths.retain(|path| !path.starts_with("services.") || path.starts_with("services.NAME."));
    paths.retain(|path| !path.contains(".networks.default."));
    paths.retain(|path| rows.iter().all(|row| row.path != *path));
    assert!(paths.is_empty(), "add to ctl/compose/src/tests/reference/samples.txt: {paths:#?}");
}

/// A line of the samples: `KEY VALUE [with CONTEXT] [# NOTE]`, indented below its parent key.
/// `ARCH` stands for the architecture of this machine.
struct Sample {
    indent: usize,
    key: &'static str,
    value: Value,
    /// A patch for the map that contains the key, without which the value would not be valid.
    context: Value,
    /// The reason if the key has no effect.
    note: Option<&'static str>,
}

impl Sample {
    fn parse(line: &'static str) -> Self {
        let parse_json = |text: &str| {
            let text = text.replace("ARCH", &types::Platform::current().architecture);
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("{line}: {error}"))
        };
        let note = line.split_once(" # ").map(|(_, note)| note);
        let without_note = line.split_once(" # ").map_or(line, |(before, _)| before);
        let (entry, context) = without_note.split_once(" with ").unwrap_or((without_note, "{}"));
        let (key, value) = entry.trim_start().split_once(' ').expect("a key has a value");
        let indent = line.len() - line.trim_start().len();
        Self { indent, key, value: parse_json(value), context: parse_json(context), note }
    }
}

struct Row {
    /// The path as in errors, such as `services.NAME.ports.0.target`.
    path: String,
    value: Value,
    /// For `compose up`, and for stacks with Compose's and with Docker's rules.
    outcomes: [Outcome; 3],
    note: Option<&'static str>,
}

fn all_rows() -> Vec<Row> {
    let lines = SAMPLES.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut samples = lines.map(Sample::parse).peekable();
    let file = json!({
        "services": {"NAME": {"image": "web"}, "other": {"image": "db"}},
        "networks": {"NAME": {}},
        "volumes": {"NAME": {}},
        "secrets": {"NAME": {"file": "a.env"}},
        "configs": {"NAME": {"file": "a.env"}},
    });
    let root_pointer = "";
    consume_rows(&mut samples, 0, &file, root_pointer)
}

/// Consumes the samples with this indentation, and their children, which have two spaces more.
/// Returns their rows. Their keys are inserted into `file` at the JSON pointer `pointer`.
fn consume_rows(
    samples: &mut Peekable<impl Iterator<Item = Sample>>,
    indent: usize,
    file: &Value,
    pointer: &str,
) -> Vec<Row> {
    let mut all = Vec::new();
    while let Some(sample) = samples.next_if(|sample| sample.indent == indent) {
        let mut file_without_key = file.clone();
        patch(file_without_key.pointer_mut(pointer).unwrap(), &sample.context);
        let mut file_with_key = file_without_key.clone();
        file_with_key.pointer_mut(pointer).unwrap()[sample.key] = sample.value.clone();
        let key_pointer = format!("{pointer}/{}", sample.key);
        let path = key_pointer.trim_start_matches('/').replace('/', ".");
        let mut outcomes = [Target::Containers, COMPOSE_STACK, DOCKER_STACK]
            .map(|target| Outcome::of(&path, &file_with_key, &file_without_key, target));
        let child_pointer = format!("{key_pointer}{}", first_entry(&sample.value));
        let mut children = consume_rows(samples, indent + 2, &file_with_key, &child_pointer);
        for child in &mut children {
            child.note = child.note.or(sample.note);
            // A section counts as supported if one of its keys is.
            for (outcome, child_outcome) in outcomes.iter_mut().zip(&child.outcomes) {
                if *outcome == Outcome::NoEffect && *child_outcome == Outcome::Supported {
                    *outcome = Outcome::Supported;
                }
            }
        }
        all.push(Row { path, value: sample.value, outcomes, note: sample.note });
        all.extend(children);
    }
    all
}

/// The pointer to the first item of a list or to the entry of a map of names; otherwise empty.
fn first_entry(value: &Value) -> String {
    if value.is_array() {
        return "/0".to_owned();
    }
    let name = PLACEHOLDER_NAMES.iter().find(|name| value.get(name).is_some());
    name.map_or_else(String::new, |name| format!("/{name}"))
}

/// Merges maps, in which `null` removes a key. Any other value replaces the target.
fn patch(target: &mut Value, changes: &Value) {
    let (Some(map), Some(changes)) = (target.as_object_mut(), changes.as_object()) else {
        target.clone_from(changes);
        return;
    };
    for (key, change) in changes {
        if change.is_null() {
            map.remove(key);
        } else {
            patch(map.entry(key).or_insert(Value::Null), change);
        }
    }
}

fn render_page(rows: &[Row]) -> String {
    let mut page = INTRODUCTION.to_owned();
    for section in ["", "services", "networks", "volumes", "secrets", "configs"] {
        let heading = match section {
            "" => "Top level".to_owned(),
            section => format!("Keys of `{section}.NAME`"),
        };
        page += &format!("\n## {heading}\n\n");
        page += "| key | `compose up` | `deploy` | Docker's rules | reason |\n";
        page += "|---|---|---|---|---|\n";
        for row in rows {
            let (row_section, key) = row.path.split_once(".NAME.").unwrap_or(("", &row.path));
            if row_section == section {
                let is_repeated = rows.iter().filter(|other| other.path == row.path).count() > 1;
                page += &table_line(row, key, is_repeated);
            }
        }
    }
    page.replace(&types::Platform::current().architecture, "ARCH")
}

/// A line of a table. If a key has several samples, their values distinguish the lines.
fn table_line(row: &Row, path: &str, is_repeated: bool) -> String {
    // `ports.0.target` becomes `ports[].target`, and `ulimits.nofile.soft` `ulimits.NAME.soft`.
    let mut key = path.replace(".0.", "[].");
    for name in PLACEHOLDER_NAMES {
        key = key.replace(&format!(".{name}."), ".NAME.");
    }
    if is_repeated {
        key += &format!(": {}", row.value.as_str().expect("repeated keys have texts"));
    }
    let mut reasons: Vec<&str> = row
        .outcomes
        .iter()
        .filter_map(|outcome| match outcome {
            Outcome::Supported => None,
            Outcome::NoEffect => row.note,
            Outcome::Warning(reason)
            | Outcome::SupportedWithWarning(reason)
            | Outcome::Refused(reason) => Some(reason),
        })
        .collect();
    let mut seen = BTreeSet::new();
    reasons.retain(|reason| seen.insert(*reason));
    let reasons = reasons.join("; ").replace('"', "`");
    let [local, compose, docker] = row.outcomes.each_ref().map(Outcome::cell_text);
    format!("| `{key}` | {local} | {compose} | {docker} | {reasons} |\n")
}
