//! The user's registry credentials that a build needs. The node receives no others.

use std::collections::{BTreeMap, BTreeSet};

use ctl_client::credentials;
use dockerfile::{Dockerfile, Expander, Instruction};
use proto::builds::Start;
use proto::builds::start::CacheTo;
use types::image::Reference;

/// Longer words are no image names. Without a limit, nested `ARG`s could grow exponentially.
const WORD_BYTES_LIMIT: usize = 1000;

/// Credentials as JSON, by registry, for the build that begins with the message `start`.
pub(super) fn of_build(start: &Start) -> BTreeMap<String, Vec<u8>> {
    let by_registry = registries(start).into_iter().filter_map(|registry| {
        let credentials = credentials::credentials(&registry)?;
        Some((registry, credentials::json(&credentials)))
    });
    by_registry.collect()
}

fn registries(start: &Start) -> BTreeSet<String> {
    let mut images = start.cache_images.clone();
    // A context of `--build-context` can be an image.
    images.extend(start.contexts.values().cloned());
    if let Some(CacheTo::CacheToRegistry(name)) = &start.cache_to {
        images.push(name.clone());
    }
    // The registries of the new image's names are needed for a push. They are also the best guess
    // for the base image if only the node can read the Dockerfile (an archive or a URL).
    if start.pushes || start.dockerfile.is_empty() {
        images.extend(start.names.iter().cloned());
    }
    // The daemon reports the errors of an invalid Dockerfile.
    if let Ok(file) = dockerfile::parse(&start.dockerfile) {
        images.extend(possible_images(&file, &start.args));
    }
    // A name that does not parse is not an image, such as the empty one of a directory context.
    let references = images.iter().filter_map(|name| name.parse::<Reference>().ok());
    references.map(|reference| reference.domain().to_owned()).collect()
}

/// Everything in a file that can be the name of an image.
pub(super) fn possible_images(
    file: &Dockerfile,
    build_args: &BTreeMap<String, String>,
) -> Vec<String> {
    let expand = |args: &BTreeMap<String, String>, text: &str| {
        let lookup = |name: &str| args.get(name).cloned();
        let expanded = Expander::new(file.escape, &lookup).word(text);
        expanded.ok().filter(|word| word.len() < WORD_BYTES_LIMIT).unwrap_or_default()
    };
    // `FROM` can use the `ARG`s before the first stage. `--build-arg` overrides their defaults.
    let mut args = build_args.clone();
    for instruction in &file.args {
        if let Instruction::Arg(definitions) = &instruction.value {
            for (name, default) in definitions {
                let value = expand(&args, default.as_deref().unwrap_or_default());
                args.entry(name.clone()).or_insert(value);
            }
        }
    }
    let mut names = Vec::new();
    for stage in &file.stages {
        names.push(expand(&args, &stage.from.value.base));
        for instruction in &stage.instructions {
            if let Instruction::Copy(copy) = &instruction.value {
                names.push(copy.from.clone());
            } else if let Instruction::Run(run) = &instruction.value {
                names.extend(run.mounts.iter().map(|mount| mount.source_name().to_owned()));
            }
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_registries_of_the_build_are_selected() {
        let text = "ARG R=a.example\nARG S=no.example\nFROM $R/x\nFROM ${S}/x\n\
                    COPY --from=c.example/x a b";
        let start = Start {
            dockerfile: text.into(),
            args: [("S".to_owned(), "b.example".to_owned())].into(),
            // The build does not push, so it needs no credentials for its own name.
            names: vec!["unused.example/x".to_owned()],
            cache_images: vec!["d.example/x".to_owned()],
            ..Start::default()
        };
        let expected = ["a.example", "b.example", "c.example", "d.example"];
        assert_eq!(Vec::from_iter(registries(&start)), expected);
    }
}
