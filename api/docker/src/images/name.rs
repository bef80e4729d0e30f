//! Names and platforms of images in parameters.

use oci::manifest::PlatformFields;
use types::Platform;
use types::image::Reference;
use worker_api::images::ImageDetails;

use crate::Error;
use crate::request::Query;

/// Parses a name and a separate tag, which can be empty or a digest.
pub(crate) fn parse(name: &str, tag: &str) -> Result<Reference, Error> {
    let parsed = name.parse::<Reference>().and_then(|reference| match tag {
        "" => Ok(reference),
        digest if digest.contains(':') => reference.with_digest(digest),
        tag => reference.with_tag(tag),
    });
    parsed.map_err(|problem| {
        let full_name = if tag.is_empty() { name.to_owned() } else { format!("{name}:{tag}") };
        Error::invalid(format!("invalid reference format: {full_name:?}: {problem}"))
    })
}

/// Whether a name means all tags of a repository.
pub(crate) fn is_repository(name: &Reference) -> bool {
    name.tag().is_none() && name.digest().is_none()
}

fn platforms(query: &Query) -> Result<Vec<Platform>, Error> {
    query.all("platform").filter(|text| !text.is_empty()).map(parse_platform).collect()
}

/// Parses `os/architecture[/variant]`, only `linux`, only an architecture, or a JSON object.
fn parse_platform(text: &str) -> Result<Platform, Error> {
    if text.starts_with('{') {
        let fields = serde_json::from_str::<PlatformFields>(text);
        return Ok(fields.map_err(|error| Error::field("platform", error))?.into());
    }
    let own = Platform::current();
    let lowercase = text.to_ascii_lowercase();
    let mut parts = lowercase.splitn(3, '/');
    let mut part_or_empty = || parts.next().unwrap_or_default();
    Ok(match [part_or_empty(), part_or_empty(), part_or_empty()] {
        ["linux", "", ""] => own,
        [architecture, "", ""] => Platform::new(&own.os, architecture),
        [os, architecture, variant] => {
            Platform { variant: variant.to_owned(), ..Platform::new(os, architecture) }
        }
    })
}

/// Unlike `==`, this accepts aliases of an architecture, and an omitted default variant.
fn is_equivalent(first: &Platform, second: &Platform) -> bool {
    first.can_run(second) && second.can_run(first)
}

/// Rejects a request for images of another platform than that of this machine.
pub(crate) fn require_own_platform(query: &Query) -> Result<(), Error> {
    let own = Platform::current();
    match platforms(query)?.iter().find(|platform| !is_equivalent(platform, &own)) {
        Some(other) => Err(Error::field(
            "platform",
            format!("{other} is not supported: this node receives images for {own}"),
        )),
        None => Ok(()),
    }
}

/// Rejects a request for another platform than that of the image.
pub(crate) fn require_image_platform(query: &Query, image: &ImageDetails) -> Result<(), Error> {
    let actual = Platform {
        variant: image.variant.clone(),
        ..Platform::new(&image.os, &image.architecture)
    };
    match platforms(query)?.iter().find(|platform| !is_equivalent(platform, &actual)) {
        Some(other) => Err(Error::not_found(format!(
            "image {} was found but does not match the specified platform: wanted {other}, \
             actual {actual}",
            image.id
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_separate_or_part_of_the_name() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for (name, tag, expected) in [
            ("web", "", Some("web".to_owned())),
            ("web:1", "", Some("web:1".to_owned())),
            ("r:5000/web:1", "2", Some("r:5000/web:2".to_owned())),
            ("web", &digest, Some(format!("web@{digest}"))),
            ("Web", "", None),
            ("", "1", None),
            ("web", "a b", None),
        ] {
            let parsed = parse(name, tag).ok().map(|name| name.to_string());
            assert_eq!(parsed, expected, "{name} {tag}");
        }
    }

    #[test]
    fn platforms_have_several_forms() {
        let own = Platform::current().architecture;
        let json = format!(r#"{{"os":"linux","architecture":"{own}"}}"#);
        let is_own =
            |text: &str| require_own_platform(&Query::parse(&format!("platform={text}"))).is_ok();
        for text in ["", "linux", &own, &format!("Linux/{own}"), &json] {
            assert!(is_own(text), "{text}");
        }
        for text in ["linux/s390x", "windows/amd64", "{", "/", "{}"] {
            assert!(!is_own(text), "{text}");
        }
    }
}
