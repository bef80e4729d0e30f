//! The column `Summary` of a history in pipes and with `--format`. Programs read it, so its text
//! must not change. Terminals show the more detailed [`report::changes::summary`].

use itertools::Itertools as _;
use report::changes::{IMAGE_FIELD, abbreviated};
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan};
use types::deployment::DeploymentView;
use types::id::SHORT_ID_LEN;

pub(super) fn summary(view: &DeploymentView, is_service: bool) -> String {
    if let Some(text) = report::changes::origin(view) {
        return text;
    }
    let objects = &view.changes.objects;
    match objects.first() {
        Some(service) if is_service => {
            // If the previous spec is unknown, all fields look new, so only the image is named.
            let are_changes =
                service.effect == ObjectEffect::Update && view.changes.warnings.is_empty();
            let fields =
                service.fields.iter().filter(|change| are_changes || change.field == IMAGE_FIELD);
            abbreviated(fields.map(field_name).collect())
        }
        _ => {
            // Services come first, because the list is truncated and they matter most.
            let sorted = objects.iter().sorted_by_key(|object| object.kind != "service");
            abbreviated(sorted.map(object_name).collect())
        }
    }
}

/// The path of a field without its common prefix, or the new image. If only the digest of the image
/// is new, its first digits are added.
fn field_name(change: &FieldChange) -> String {
    match &change.new {
        Some(image) if change.field == IMAGE_FIELD => {
            let (name, digest) = split_image(image);
            let old_name = change.old.as_deref().map(|old| split_image(old).0);
            match digest.get(..SHORT_ID_LEN) {
                Some(start) if old_name == Some(name) => format!("image {name} ({start})"),
                Some(_) | None => format!("image {name}"),
            }
        }
        _ => {
            let path = change.field.trim_start_matches("TaskTemplate.");
            path.trim_start_matches("ContainerSpec.").to_owned()
        }
    }
}

/// The name of an image, and the digits of its digest if it has one.
fn split_image(image: &str) -> (&str, &str) {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    (name, digest.trim_start_matches("sha256:"))
}

fn object_name(object: &ObjectPlan) -> String {
    let sign = match object.effect {
        ObjectEffect::Create => '+',
        ObjectEffect::Remove => '-',
        ObjectEffect::Update | ObjectEffect::Keep => '~',
    };
    format!("{sign}{}", object.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_distinguishes_images_with_the_same_tag() {
        for (old, expected) in
            [("web:1@sha256:77", "image web:1 (0123456789ab)"), ("web:0@sha256:77", "image web:1")]
        {
            let change = FieldChange {
                field: IMAGE_FIELD.to_owned(),
                old: Some(old.to_owned()),
                new: Some("web:1@sha256:0123456789abcdef".to_owned()),
            };
            assert_eq!(field_name(&change), expected);
        }
    }

    #[test]
    fn summary_names_fields_objects_and_rollbacks() {
        let field = |field: &str, new: &str| FieldChange {
            field: field.to_owned(),
            old: None,
            new: Some(new.to_owned()),
        };
        let view = |effect: ObjectEffect, restores: Option<u64>| {
            let mut view = DeploymentView { restores, ..DeploymentView::default() };
            view.changes.objects.push(ObjectPlan {
                kind: "service".to_owned(),
                name: "web".to_owned(),
                effect,
                fields: vec![
                    field(IMAGE_FIELD, "web:2@sha256:5a"),
                    field("TaskTemplate.ContainerSpec.Env", "A=1"),
                    field("TaskTemplate.ContainerSpec.Env", "B=1"),
                ],
            });
            view
        };
        for (effect, restores, is_service, expected) in [
            (ObjectEffect::Create, None, true, "image web:2"),
            (ObjectEffect::Update, None, true, "image web:2, Env"),
            (ObjectEffect::Create, None, false, "+web"),
            (ObjectEffect::Update, Some(3), false, "rollback to 3"),
        ] {
            assert_eq!(summary(&view(effect, restores), is_service), expected);
        }
    }
}
