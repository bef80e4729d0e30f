//! The user's logins that a build needs. The node receives no others.

use std::collections::{BTreeMap, BTreeSet};

use dockerfile::{Dockerfile, Expander, Instruction};
use proto::builds::Start;
use proto::builds::start::CacheTo;
use types::image::Reference;

use crate::commands::registry;

/// Credentials as JSON, by registry.
pub(super) fn of_build(start: &Start) -> BTreeMap<String, Vec<u8>> {
    let found = registries(start).into_iter().filter_map(|registry| {
        let credentials = registry::credentials(&registry)?;
        Some((registry, registry::json(&credentials)))
    });
    found.collect()
}

fn registries(start: &Start) -> BTreeSet<String> {
    let mut images = start.cache_images.clone();
    images.extend(start.contexts.values().cloned());
    if let Some(CacheTo::CacheToRegistry(name)) = &start.cache_to {
        images.push(name.clone());
    }
    // Only the node knows the Dockerfile of an archive or a URL, whose base is often in the same
    // registry.
    if start.pushes || start.dockerfile.is_empty() {
        images.extend(start.names.iter().cloned());
    }
    // The daemon reports the errors of an invalid Dockerfile.
    if let Ok(file) = dockerfile::parse(&start.dockerfile) {
        images.extend(of_file(&file, &start.args));
    }
    let images = images.iter().filter_map(|name| name.parse::<Reference>().ok());
    images.map(|image| image.domain().to_owned()).collect()
}

/// Everything in a file that can be the name of an image.
fn of_file(file: &Dockerfile, given: &BTreeMap<String, String>) -> Vec<String> {
    let expand = |args: &BTreeMap<String, String>, text: &str| {
        let lookup = |name: &str| args.get(name).cloned();
        let word = Expander::new(file.escape, &lookup).word(text);
        // A longer word cannot be part of the name of an image.
        word.ok().filter(|word| word.len() < 1000).unwrap_or_default()
    };
    let mut args = given.clone();
    for at in &file.args {
        if let Instruction::Arg(definitions) = &at.value {
            for (name, default) in definitions {
                let value = expand(&args, default.as_deref().unwrap_or_default());
                args.entry(name.clone()).or_insert(value);
            }
        }
    }
    let mut names = Vec::new();
    for stage in &file.stages {
        names.push(expand(&args, &stage.from.value.base));
        for at in &stage.instructions {
            if let Instruction::Copy(copy) = &at.value {
                names.push(copy.from.clone());
            } else if let Instruction::Run(run) = &at.value {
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
        let text = "ARG R=a.example\nARG S=no.example\nFROM $R/x\nFROM ${S}/x\nCOPY --from=c.example/x a b";
        let start = Start {
            dockerfile: text.into(),
            args: [("S".to_owned(), "b.example".to_owned())].into(),
            names: vec!["unused.example/x".to_owned()],
            cache_images: vec!["d.example/x".to_owned()],
            ..Start::default()
        };
        let expected = ["a.example", "b.example", "c.example", "d.example"];
        assert_eq!(Vec::from_iter(registries(&start)), expected);
    }
}
