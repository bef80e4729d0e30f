//! Filters of images, and patterns for their names.

use dockerfile::PathPattern;
use types::image::Reference;
use types::{Labels, Timestamp};

use crate::{Error, invalid, prune};

/// Keys of the filters of a list. The values of `reference` are [`Patterns`].
pub const KEYS: &[&str] = &["before", "dangling", "label", "label!", "reference", "since", "until"];

/// The properties of an image that filters compare.
#[derive(Clone, Debug, Default)]
pub struct Candidate {
    /// With `sha256:`.
    pub id: String,
    pub names: Vec<Reference>,
    /// Digests of its indexes and manifests.
    pub digests: Vec<String>,
    pub created: Timestamp,
    pub labels: Labels,
}

/// Keeps the images that match all filters except `reference`. Lists share `prune::Selection` for
/// the filters `label`, `label!` and `until`. A dangling image is one without a name.
pub fn retain<T>(
    images: &mut Vec<T>,
    selection: &prune::Selection<'_>,
    candidate: impl Fn(&T) -> Candidate,
) -> Result<(), Error> {
    let filters = selection.filters();
    let all: Vec<Candidate> = images.iter().map(candidate).collect();
    let creation_times = |key: &str| -> Result<Vec<Timestamp>, Error> {
        filters.values(key).map(|value| find(&all, value).map(|image| image.created)).collect()
    };
    let before = creation_times("before")?;
    let since = creation_times("since")?;
    let passes = |image: &Candidate| {
        filters.flag("dangling", image.names.is_empty())
            && before.iter().all(|time| image.created < *time)
            && since.iter().all(|time| image.created > *time)
            && selection.matches(&image.labels, image.created)
    };
    // `retain` visits the images in order, and so in the order of their candidates.
    let mut candidates = all.iter();
    images.retain(|_| candidates.next().is_some_and(passes));
    Ok(())
}

/// Finds an image by a name, a digest, or the start of its ID.
fn find<'a>(images: &'a [Candidate], key: &str) -> Result<&'a Candidate, Error> {
    let name = key.parse().map(Reference::with_default_tag).ok();
    let has_reference = |image: &&Candidate| {
        name.as_ref().is_some_and(|name| match name.digest() {
            Some(digest) => image.digests.iter().any(|known| known == digest),
            None => image.names.contains(name),
        })
    };
    let digits = key.trim_start_matches("sha256:");
    let has_id = |image: &&Candidate| {
        !digits.is_empty() && image.id.trim_start_matches("sha256:").starts_with(digits)
    };
    let found = images.iter().find(has_reference).or_else(|| images.iter().find(has_id));
    found
        .ok_or_else(|| Error::NoImage(name.map_or_else(|| key.to_owned(), |name| name.to_string())))
}

/// Patterns for `repository[:tag]`, in which `*` and `?` match any characters except `/`.
#[derive(Clone, Debug, Default)]
pub struct Patterns(Vec<PathPattern>);

impl Patterns {
    pub fn new<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Self, Error> {
        let mut patterns = vec![];
        for text in texts {
            // Names are compared in their short form: `web` for `docker.io/library/web`. A text
            // with wildcards is not a valid name, and stays as it is.
            let short =
                text.parse::<Reference>().map_or_else(|_| text.to_owned(), |name| name.to_string());
            let malformed =
                || invalid("reference", text, "it must be a pattern such as team/*:1.?");
            patterns.push(PathPattern::new(&short).ok_or_else(malformed)?);
        }
        Ok(Self(patterns))
    }

    /// Whether there are no patterns. Only then does a list include images without a name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a pattern matches the repository, the whole name, or `repository@digest` for one of
    /// `digests`. Always true without patterns.
    pub fn matches(&self, name: &Reference, digests: &[String]) -> bool {
        let matches = |text: &str| self.0.iter().any(|pattern| pattern.matches(text));
        let repository = name.familiar_name();
        self.is_empty()
            || matches(&repository)
            || matches(&name.to_string())
            || digests.iter().any(|digest| matches(&format!("{repository}@{digest}")))
    }
}

#[cfg(test)]
mod tests {
    use types::filter::Filters;

    use super::*;

    /// An image whose ID repeats `letter`, with the label `team`.
    fn image(letter: &str, names: &[&str], created_secs: u64, team: &str) -> Candidate {
        Candidate {
            id: format!("sha256:{}", letter.repeat(64)),
            names: names.iter().map(|name| name.parse().unwrap()).collect(),
            digests: vec![format!("sha256:{}", letter.repeat(63) + "0")],
            created: Timestamp::from_secs(created_secs),
            labels: Labels::from([("team".to_owned(), team.to_owned())]),
        }
    }

    #[test]
    fn images_are_selected_as_in_docker() {
        let all = [
            image("a", &["web:1"], 100, "x"),
            image("b", &["registry:5000/team/web:2"], 200, "y"),
            image("c", &[], 300, "y"),
        ];
        let by_digest = format!("since=web@{}", all[0].digests[0]);
        // `Ok` has the first letter of the ID of each selected image; `Err` a part of the message.
        // The current time is 450 seconds, so `until=3m` means 270.
        for (query, expected) in [
            ("dangling=true", Ok("c")),
            ("dangling=false", Ok("ab")),
            ("before=ccc", Ok("ab")),
            ("before=web", Err("No such image: web:latest")),
            ("since=web:1", Ok("bc")),
            (&by_digest, Ok("bc")),
            ("since=web:1 before=sha256:c", Ok("b")),
            ("until=200", Ok("a")),
            ("until=3m", Ok("ab")),
            ("until=soon", Err("it must be a timestamp")),
            ("label=team", Ok("abc")),
            ("label=team=y", Ok("bc")),
            ("label!=team=y", Ok("a")),
            ("label!=team", Ok("")),
        ] {
            let parsed = crate::parse_filters(query);
            let filters = Filters::new(&parsed, KEYS).unwrap();
            let mut images = all.to_vec();
            let selected = prune::Selection::new(filters, Timestamp::from_secs(450))
                .and_then(|selection| retain(&mut images, &selection, Candidate::clone));
            let first_letter = |image: &Candidate| image.id.chars().nth("sha256:".len());
            let ids: String = images.iter().filter_map(first_letter).collect();
            match (selected, expected) {
                (Ok(()), Ok(expected)) => assert_eq!(ids, expected, "{query}"),
                (Err(error), Err(words)) => assert!(error.to_string().contains(words), "{error}"),
                (selected, _) => panic!("{query}: {selected:?}"),
            }
        }
    }

    #[test]
    fn references_can_have_wildcards() {
        let names = ["web:1.2", "r:5000/team/web:2"].map(|name| name.parse().unwrap());
        for (text, expected) in [
            ("web", [true, false]),
            ("docker.io/library/web:1.2", [true, false]),
            ("web:1", [false, false]),
            ("w*", [true, false]),
            ("*:1.?", [true, false]),
            ("*/*/web", [false, true]),
            ("r:5000/team/web", [false, true]),
            ("*", [true, false]),
        ] {
            let patterns = Patterns::new([text]).unwrap();
            let found = names.each_ref().map(|name| patterns.matches(name, &[]));
            assert_eq!(found, expected, "{text}");
        }
        assert!(Patterns::new(["["]).is_err());
    }
}
