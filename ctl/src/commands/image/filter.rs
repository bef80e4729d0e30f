//! Filters for images, as in Docker.

use glob::{MatchOptions, Pattern};
use proto::daemon::ImageSummary;
use types::Timestamp;
use types::image::Reference;
use types::timestamp::point;

use crate::error::Error;
use crate::flags::filter::Filters;

/// Filters of [`select`], and `reference`, which selects names.
pub(super) const KEYS: [&str; 7] = [
    "before",
    "dangling",
    "label",
    "label!",
    "reference",
    "since",
    "until",
];

/// Selects the images that match all filters except `reference`.
pub(super) fn select(
    images: &mut Vec<ImageSummary>,
    filters: &Filters<'_>,
    now: Timestamp,
) -> Result<(), Error> {
    let created = |key| -> Result<Vec<Timestamp>, Error> {
        let values = filters.values(key);
        values.map(|name| created(images, name)).collect()
    };
    let until = filters.values("until").map(|text| {
        let at = point(text, now);
        at.map_err(|problem| invalid("until", text, &problem))
    });
    let mut before = created("before")?;
    before.extend(until.collect::<Result<Vec<_>, _>>()?);
    let since = created("since")?;
    images.retain(|image| {
        let at = Timestamp(image.created);
        filters.flag("dangling", image.names.is_empty())
            && before.iter().all(|before| at < *before)
            && since.iter().all(|since| at > *since)
            && filters.labels("label", &image.labels)
            && filters.no_labels("label!", &image.labels)
    });
    Ok(())
}

/// Whether a name matches `repository[:tag]`, in which `*` and `?` match any characters except `/`.
pub(super) fn matches(pattern: &str, (repository, tag): (&str, &str)) -> bool {
    const OPTIONS: MatchOptions = MatchOptions {
        case_sensitive: true,
        require_literal_separator: true,
        require_literal_leading_dot: false,
    };
    let complete = format!("{repository}:{tag}");
    let matches = |pattern: &str| {
        let pattern = Pattern::new(pattern);
        pattern.is_ok_and(|pattern| {
            pattern.matches_with(repository, OPTIONS) || pattern.matches_with(&complete, OPTIONS)
        })
    };
    // `docker.io/library/web` is shown as `web`.
    let short = pattern.parse::<Reference>().map(|name| name.to_string());
    matches(pattern) || short.is_ok_and(|short| matches(&short))
}

/// Creation time of an image, given by name or ID.
fn created(images: &[ImageSummary], key: &str) -> Result<Timestamp, Error> {
    let name = key.parse::<Reference>();
    let name = name.map_or_else(
        |_| key.to_owned(),
        |name| name.with_default_tag().to_string(),
    );
    let digits = key.trim_start_matches("sha256:");
    let by_name = images.iter().find(|image| image.names.contains(&name));
    let by_id = || {
        let is_match = |id: &str| id.trim_start_matches("sha256:").starts_with(digits);
        images.iter().find(|image| is_match(&image.id))
    };
    match by_name.or_else(by_id) {
        Some(image) => Ok(Timestamp(image.created)),
        None => Err(Error::Usage(format!("No such image: {key}"))),
    }
}

fn invalid(key: &str, value: &str, problem: &str) -> Error {
    Error::Usage(format!("invalid filter {key}={value}: {problem}"))
}

#[cfg(test)]
mod tests {
    use types::Labels;

    use super::*;
    use crate::flags::filter::Filter;

    fn image(id: &str, names: &[&str], created: u64, label: &str) -> ImageSummary {
        ImageSummary {
            id: format!("sha256:{}", id.repeat(64)),
            names: names.iter().map(ToString::to_string).collect(),
            created: Timestamp::from_secs(created).0,
            labels: Labels::from([("team".to_owned(), label.to_owned())]),
            ..ImageSummary::default()
        }
    }

    #[test]
    fn images_are_selected_as_in_docker() {
        let all = [
            image("a", &["web:1"], 100, "x"),
            image("b", &["registry:5000/team/web:2"], 200, "y"),
            image("c", &[], 300, "y"),
        ];
        for (texts, expected) in [
            (&["dangling=true"][..], Ok("c")),
            (&["dangling=false"], Ok("ab")),
            (&["before=ccc"], Ok("ab")),
            (&["before=web"], Err("No such image: web")),
            (&["since=web:1"], Ok("bc")),
            (&["since=web:1", "before=sha256:c"], Ok("b")),
            (&["until=200"], Ok("a")),
            (&["until=3m"], Ok("ab")),
            (&["until=soon"], Err("it must be a timestamp")),
            (&["label=team"], Ok("abc")),
            (&["label=team=y"], Ok("bc")),
            (&["label!=team=y"], Ok("a")),
            (&["label!=team"], Ok("")),
        ] {
            let given: Vec<Filter> = texts.iter().map(|text| text.parse().unwrap()).collect();
            let filters = Filters::new(&given, &KEYS).unwrap();
            let mut images = all.to_vec();
            let selected = select(&mut images, &filters, Timestamp::from_secs(450));
            let ids = images
                .iter()
                .map(|image| &image.id[7..8])
                .collect::<String>();
            match (selected, expected) {
                (Ok(()), Ok(expected)) => assert_eq!(ids, expected, "{texts:?}"),
                (Err(error), Err(expected)) => {
                    assert!(error.to_string().contains(expected), "{error}");
                }
                (selected, _) => panic!("{texts:?}: {selected:?}"),
            }
        }
    }

    #[test]
    fn references_can_have_wildcards() {
        let (web, other) = (("web", "1.2"), ("r:5000/team/web", "2"));
        for (pattern, of_web, of_other) in [
            ("web", true, false),
            ("docker.io/library/web:1.2", true, false),
            ("web:1", false, false),
            ("w*", true, false),
            ("*:1.?", true, false),
            ("*/*/web", false, true),
            ("r:5000/team/web", false, true),
            ("*", true, false),
            ("[", false, false),
        ] {
            assert_eq!(matches(pattern, web), of_web, "{pattern}");
            assert_eq!(matches(pattern, other), of_other, "{pattern}");
        }
    }
}
