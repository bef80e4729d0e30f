//! Guesses what a build reads, for a node of version 0.4, which requests each file that is listed.
//!
//! A guess can be wrong, because base images have variables and `ONBUILD` instructions. The listing
//! therefore names the other files as `unlisted`. If the build needs one of them, the node refuses
//! it before any step has read the context, and the client repeats it with all files.

use std::collections::BTreeMap;

use dockerfile::{Expander, Instruction, MountKind, ReadPath};
use proto::builds as wire;

/// The end of the message with which such a node refuses. It has no other sign for that.
const REFUSAL: &str = "is not valid UTF-8: rename the file, or add it to .dockerignore";

pub(super) fn was_wrong(failure: &wire::Failure) -> bool {
    failure.message.ends_with(REFUSAL)
}

/// The sources of all stages, by the name of their context. `None` if the Dockerfile is invalid.
pub(super) fn read_paths(start: &wire::Start) -> Option<BTreeMap<String, Vec<ReadPath>>> {
    let file = dockerfile::parse(&start.dockerfile).ok()?;
    let mut paths = BTreeMap::<String, Vec<ReadPath>>::new();
    let mut variables = start.args.clone();
    let in_stages = file.stages.iter().flat_map(|stage| &stage.instructions);
    for instruction in file.args.iter().chain(in_stages) {
        let lookup = |name: &str| variables.get(name).cloned();
        let expand = |word: &str| Expander::new(file.escape, &lookup).word(word).ok();
        let mut assigned = Vec::new();
        match &instruction.value {
            Instruction::Add(copy) | Instruction::Copy(copy) => {
                let sources = copy.sources.iter().filter_map(|source| expand(source));
                paths.entry(copy.from.to_lowercase()).or_default().extend(sources.map(|path| {
                    let excluded = copy.excluded.clone();
                    ReadPath { path, excluded, is_recursive: copy.keeps_parents }
                }));
            }
            Instruction::Run(run) => {
                for mut options in run.mounts.clone() {
                    for value in options.values_mut() {
                        *value = expand(value).unwrap_or_default();
                    }
                    let Ok(mount) = options.mount() else { continue };
                    if mount.kind == MountKind::Bind || !mount.from.is_empty() {
                        let path = ReadPath::of_mount(&mount.source);
                        paths.entry(mount.from.to_lowercase()).or_default().push(path);
                    }
                }
            }
            Instruction::Arg(defaults) => {
                let unset = defaults.iter().filter(|(name, _)| !start.args.contains_key(name));
                assigned
                    .extend(unset.filter_map(|(name, text)| Some((name, expand(text.as_ref()?)?))));
            }
            Instruction::Env { pairs, .. } => {
                assigned
                    .extend(pairs.iter().filter_map(|(name, text)| Some((name, expand(text)?))));
            }
            _ => {}
        }
        variables.extend(assigned.into_iter().map(|(name, value)| (name.clone(), value)));
    }
    Some(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_of_copies_and_mounts_are_found_with_their_variables() {
        let text = "ARG APP=a DIR=src\nFROM base\nENV MAIN=$DIR/$APP\nCOPY $MAIN \"b\" /\n\
                    RUN --mount=source=$APP.lock,target=/l --mount=type=cache,target=/c true\n\
                    COPY --from=Other c /";
        let args = [("APP".to_owned(), "web".to_owned())].into();
        let start = wire::Start { dockerfile: text.into(), args, ..wire::Start::default() };
        let found = read_paths(&start).unwrap();
        let paths = |context: &str| Vec::from_iter(found[context].iter().map(|read| &read.path));
        assert_eq!(paths(""), ["src/web", "b", "web.lock"]);
        assert_eq!(paths("other"), ["c"]);
    }
}
