//! The files whose content becomes part of a stack: its secrets, configs, variables and labels.

use std::collections::BTreeSet;
use std::path::Path;

use compose::{FileRole, Project, UsedFile};
use ctl_local::outgoing::{
    Carrier, Outgoing, PrivateFiles, Verdict, decide, decide_about_secret, with_target,
};
use types::change_plan::ObjectEffect;
use types::{ChangePlan, ServiceSpec};

use super::{FileVerdict, Notes};

/// The field of a plan that shows a new content of a secret or a config.
const VERSION_FIELD: &str = "Version";

/// The verdicts about these files, without those that are simply sent. `deployed` and `new` are the
/// services of the stack before and after the deployment.
pub(in super::super) fn verdicts(
    project: &Project,
    deployed: &[ServiceSpec],
    new: &[ServiceSpec],
    plan: &ChangePlan,
    notes: &mut Notes,
) -> Vec<FileVerdict> {
    let private = PrivateFiles::of(project);
    let directory = project.directory.canonicalize().ok();
    let working_dir = std::env::current_dir().ok();
    let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
    let mut verdicts: Vec<FileVerdict> = vec![];
    for UsedFile { local, role } in &project.used_files {
        let is_deployed = match role {
            FileRole::Config(name) => !adds_content(plan, "config", name),
            FileRole::Variables(_) | FileRole::IncludedValues(_) | FileRole::Labels(_) => {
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
        let is_outside = real.as_ref().is_none_or(|(file, directory)| {
            !belongs_to_project(file, directory, working_dir.as_deref(), home.as_deref())
        });
        let name = match (shown, real) {
            (Ok(link), Some((target, _))) if is_outside => {
                with_target(&link.to_string_lossy(), &target)
            }
            (shown, _) => shown.as_ref().unwrap_or(local).display().to_string(),
        };
        // A stack that was stored without notes can have a file from outside without a question.
        let has_consent = is_deployed && notes.has_earlier();
        let verdict = decide(Outgoing {
            name: &name,
            carrier: Carrier::Spec,
            private: private.at(local),
            is_outside: is_outside && !has_consent,
            is_deployed,
        });
        // Several services often share one file.
        if verdict != Verdict::Send && verdicts.iter().all(|known| known.verdict != verdict) {
            verdicts.push(FileVerdict { verdict, is_changed: !is_deployed });
        }
    }
    // Secrets often lie outside of the project on purpose, so the consent also covers new contents.
    for key in project.keys("secrets") {
        if let Verdict::Ask(question) = decide_about_secret(project, key)
            && adds_content(plan, "secret", &project.secret_name(key))
            && notes.add_consent(&question)
        {
            verdicts.push(FileVerdict { verdict: Verdict::Ask(question), is_changed: true });
        }
    }
    verdicts
}

/// Repositories often keep the Compose file in a subdirectory, and `.env` at their top, where the user
/// runs the command. All paths are without symbolic links.
fn belongs_to_project(
    file: &Path,
    project: &Path,
    working_dir: Option<&Path>,
    home: Option<&Path>,
) -> bool {
    let is_top =
        |dir: &Path| project.starts_with(dir) && home.is_none_or(|home| !home.starts_with(dir));
    file.starts_with(project)
        || working_dir.is_some_and(|dir| is_top(dir) && file == dir.join(".env"))
}

fn adds_content(plan: &ChangePlan, kind: &str, name: &str) -> bool {
    plan.objects.iter().any(|object| {
        object.kind == kind
            && object.name.eq_ignore_ascii_case(name)
            && (object.effect == ObjectEffect::Create
                || object.fields.iter().any(|change| change.field == VERSION_FIELD))
    })
}

/// The variables or labels of a file that these services have with the same values.
fn entries_in<'a>(role: &'a FileRole, services: &[ServiceSpec]) -> BTreeSet<&'a String> {
    let mut found = BTreeSet::new();
    for container in services.iter().map(|service| &service.task.container) {
        if let FileRole::Variables(pairs) = role {
            let env: BTreeSet<&String> = container.env.iter().collect();
            found.extend(pairs.iter().filter(|pair| env.contains(pair)));
        } else if let FileRole::IncludedValues(values) = role {
            let texts = [&container.env, &container.command, &container.args].into_iter().flatten();
            for text in texts.chain(container.labels.values()) {
                found.extend(values.iter().filter(|value| text.contains(value.as_str())));
            }
        } else if let FileRole::Labels(labels) = role {
            let same =
                labels.iter().filter(|(key, value)| container.labels.get(*key) == Some(value));
            found.extend(same.map(|(key, _)| key));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_env_file_of_the_working_directory_extends_the_project() {
        for (file, working_dir, expected) in [
            ("/home/a/app/docker/vars", "/tmp", true),
            ("/home/a/app/.env", "/home/a/app", true),
            ("/home/a/app/.env", "/home/a/app/docker", false),
            ("/home/a/app/key", "/home/a/app", false),
            ("/home/a/app/other/.env", "/home/a/app", false),
            ("/home/a/.env", "/home/a", false),
            ("/srv/.env", "/srv", false),
        ] {
            let [project, home] = ["/home/a/app/docker", "/home/a"].map(Path::new);
            let found =
                belongs_to_project(file.as_ref(), project, Some(working_dir.as_ref()), Some(home));
            assert_eq!(found, expected, "{file} from {working_dir}");
        }
    }
}
