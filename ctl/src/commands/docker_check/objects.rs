//! Checks the objects of a Docker daemon. Services and networks are passed to the program `swarmd`,
//! because only that program contains the validation rules of the API.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;

use ctl_client::error::Error;
use itertools::Itertools as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use types::stack::STACK_LABEL;

use super::dockerd::Objects;
use super::finding::{Finding, Verdict};

/// Networks that Docker creates itself.
const PREDEFINED: [&str; 4] = ["bridge", "docker_gwbridge", "host", "none"];

/// The result of `swarmd` for an object.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct CheckResult {
    /// The reason, if `swarmd` would refuse the object.
    refused: Option<String>,
    differences: Vec<String>,
}

pub(super) async fn check(objects: &Objects) -> Result<Vec<Finding>, Error> {
    let networks = objects
        .networks
        .iter()
        .filter(|network| network["Ingress"] != true && !PREDEFINED.contains(&name(network)));
    let services = objects.services.iter().map(|service| &service["Spec"]);
    let specs: Vec<_> = networks
        .map(|network| ("network", network, json!({"Network": network})))
        .chain(services.map(|service| ("service", service, json!({"Service": service}))))
        .collect();
    let requests = specs.iter().map(|(_, _, request)| request).collect();
    let results = run_swarmd(requests).await.map_err(|error| {
        Error::Failed(format!("failed to run swarmd, which must be next to swarmctl: {error}"))
    })?;
    // Each finding is kept with its spec, whose labels name the stack of the object.
    let mut findings = vec![];
    for ((kind, spec, _), outcome) in specs.into_iter().zip(results) {
        let assessment = match outcome.refused {
            Some(reason) => (Verdict::Refused, reason),
            None if outcome.differences.is_empty() => (Verdict::Same, String::new()),
            None => (Verdict::Different, outcome.differences.join("; ")),
        };
        findings.push((spec, Finding::new(kind, name(spec), assessment)));
    }
    for spec in objects.secrets.iter().map(|secret| &secret["Spec"]) {
        let details = match spec["Driver"]["Name"].as_str() {
            Some(driver) => {
                format!("its driver is a program here: swarmd --secret-driver {driver}=PROGRAM")
            }
            None => "Docker does not return its content: create it from the original".to_owned(),
        };
        findings.push((spec, Finding::new("secret", name(spec), (Verdict::Different, details))));
    }
    for spec in objects.configs.iter().map(|config| &config["Spec"]) {
        let assessment = if spec["Templating"]["Name"].is_string() {
            let details = "its template can only contain placeholders, without conditions";
            (Verdict::Different, details.to_owned())
        } else {
            (Verdict::Same, String::new())
        };
        findings.push((spec, Finding::new("config", name(spec), assessment)));
    }
    let stacks = stack_findings(&findings);
    Ok(findings.into_iter().map(|(_, finding)| finding).chain(stacks).collect())
}

fn name(spec: &Value) -> &str {
    spec["Name"].as_str().unwrap_or_default()
}

/// One finding for each stack, with the worst verdict of its objects.
fn stack_findings(findings: &[(&Value, Finding)]) -> Vec<Finding> {
    let mut members_by_stack = BTreeMap::<&str, Vec<&Finding>>::new();
    for (spec, finding) in findings {
        if let Some(stack) = spec["Labels"][STACK_LABEL].as_str() {
            members_by_stack.entry(stack).or_default().push(finding);
        }
    }
    let by_stack = members_by_stack.into_iter().map(|(stack, members)| {
        let worst = members.iter().map(|member| member.verdict).max().unwrap_or(Verdict::Same);
        let worst_members =
            members.iter().filter(|member| member.verdict == worst && worst != Verdict::Same);
        let causes =
            worst_members.map(|member| format!("{} {}", member.kind, member.name)).join(", ");
        Finding::new("stack", stack, (worst, causes))
    });
    by_stack.collect()
}

/// Returns one result for each object, in the same order.
async fn run_swarmd(objects: Vec<&Value>) -> io::Result<Vec<CheckResult>> {
    let mut child = Command::new(std::env::current_exe()?.with_file_name("swarmd"))
        .arg("--check-docker-objects")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    // `swarmd` reads all objects before it writes, so the two pipes cannot block each other.
    let mut input = child.stdin.take().expect("the input is piped");
    input.write_all(&serde_json::to_vec(&objects)?).await?;
    drop(input);
    let output = child.wait_with_output().await?;
    if output.status.success() {
        Ok(serde_json::from_slice(&output.stdout)?)
    } else {
        Err(io::Error::other(output.status.to_string()))
    }
}
