//! Filters of images.

use dockerfile::PathPattern;
use types::Timestamp;
use types::image::Reference;
use worker::{ListedImage, NodeImages};

use super::unknown;
use crate::Error;
use crate::filters::{Filters, points};

/// The images that match filters with the `known` keys.
pub(super) async fn selected(
    node: &NodeImages,
    filters: &Filters,
    known: &[&str],
) -> Result<Vec<ListedImage>, Error> {
    let filters = filters.checked(known)?;
    let mut images = node.list().await?.images;
    let created = |key: &str| {
        let id = node.store().resolve(key).ok();
        let found = images.iter().find(|listed| Some(listed.image.id) == id);
        found.map(|it| it.image.created).ok_or_else(|| unknown(key))
    };
    let times = |key| {
        filters
            .values(key)
            .map(created)
            .collect::<Result<Vec<_>, _>>()
    };
    let (mut before, since) = (times("before")?, times("since")?);
    let until: Vec<String> = filters.values("until").map(str::to_owned).collect();
    before.extend(points(&until, Timestamp::now())?);
    images.retain(|ListedImage { image, labels, .. }| {
        filters.flag("dangling", image.names.is_empty())
            && before.iter().all(|before| image.created < *before)
            && since.iter().all(|since| image.created > *since)
            && filters.labels("label", labels)
            && filters.no_labels("label!", labels)
    });
    Ok(images)
}

/// Keeps the names that match one of the patterns, and their images; all without a pattern.
pub(super) fn retain_names(images: &mut Vec<ListedImage>, texts: &[String]) -> Result<(), Error> {
    if texts.is_empty() {
        return Ok(());
    }
    let mut patterns = vec![];
    for text in texts {
        // Names are compared in their short form.
        let short = text.parse::<Reference>().map(|name| name.to_string());
        let pattern = PathPattern::new(short.as_ref().unwrap_or(text));
        let invalid = || Error::invalid(format!("invalid filter 'reference={text}'"));
        patterns.push(pattern.ok_or_else(invalid)?);
    }
    let matches = |text: String| patterns.iter().any(|pattern| pattern.matches(&text));
    images.retain_mut(|ListedImage { image, .. }| {
        image.names.retain(|name| {
            let repository = name.familiar_name();
            let mut digests = image.digests.iter();
            digests.any(|digest| matches(format!("{repository}@{digest}")))
                || matches(name.to_string())
                || matches(repository)
        });
        // Clients show a row for each repository with a digest.
        image.repo_digests.retain(|known| {
            let mut names = image.names.iter();
            names.any(|name| name.is_same_repository(known))
                || matches(known.to_string())
                || matches(known.familiar_name())
        });
        !(image.names.is_empty() && image.repo_digests.is_empty())
    });
    Ok(())
}
