//! The files whose content becomes part of a stack: its configs, variables and labels.

use std::collections::BTreeSet;
use std::path::Path;

use compose::{FileRole, Project, UsedFile};
use ctl_local::outgoing::{Carrier, Outgoing, PrivateFiles, Verdict, decide};
use types::change_plan::{ObjectEffect, ObjectPlan};
use types::{ChangePlan, ServiceSpec};

/// The field of a plan that shows a new content of a config.
const VERSION_FIELD: &str = "Version";

/// The verdicts about these files, without those that are simply sent. `deployed` and `new` are the
/// services of the stack before and after the deployment.
pub(crate) fn verdicts(
    project: &Project,
    deployed: &[ServiceSpec],
    new: &[ServiceSpec],
    plan: &ChangePlan,
) -> Vec<Verdict> {
    let private = PrivateFiles::of(project);
    let directory = project.directory.canonicalize().ok();
    let mut verdicts = vec![];
    for UsedFile { local, role } in &project.used_files {
        let is_deployed = match role {
            FileRole::Config(name) => !plan.objects.iter().any(|object| adds_content(object, name)),
            FileRole::Variables(_) | FileRole::Labels(_) => {
                let sent = entries_in(role, new);
                if sent.is_empty() {
                    continue;
                }
                sent.is_subset(&entries_in(role, deployed))
            }
            FileRole::Secret(_) | FileRole::MountedSecret(_) | FileRole::Dotenv => continue,
        };
        let shown = local.strip_prefix(&project.directory).map(|rest| Path::new(".").join(rest));
        let real = local.canonicalize().ok().zip(directory.as_ref());
        let verdict = decide(Outgoing {
            name: &shown.as_ref().unwrap_or(local).to_string_lossy(),
            carrier: Carrier::Spec,
            private: private.at(local),
            is_outside: real.is_none_or(|(file, directory)| !file.starts_with(directory)),
            is_deployed,
        });
        // Several services often share one file.
        if verdict != Verdict::Send && !verdicts.contains(&verdict) {
            verdicts.push(verdict);
        }
    }
    verdicts
}

fn adds_content(object: &ObjectPlan, config: &str) -> bool {
    object.kind == "config"
        && object.name.eq_ignore_ascii_case(config)
        && (object.effect == ObjectEffect::Create
            || object.fields.iter().any(|change| change.field == VERSION_FIELD))
}

/// The variables or labels of a file that these services have with the same values.
fn entries_in<'a>(role: &'a FileRole, services: &[ServiceSpec]) -> BTreeSet<&'a String> {
    let mut found = BTreeSet::new();
    for container in services.iter().map(|service| &service.task.container) {
        if let FileRole::Variables(pairs) = role {
            let env: BTreeSet<&String> = container.env.iter().collect();
            found.extend(pairs.iter().filter(|pair| env.contains(pair)));
        } else if let FileRole::Labels(labels) = role {
            let same =
                labels.iter().filter(|(key, value)| container.labels.get(*key) == Some(value));
            found.extend(same.map(|(key, _)| key));
        }
    }
    found
}
