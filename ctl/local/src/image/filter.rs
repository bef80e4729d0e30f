//! Applies the filters of images to the daemon's list.

use ctl_client::error::Error;
use proto::daemon::ImageSummary;
use selection::image::Candidate;
use selection::prune::Selection;
use types::Timestamp;

/// Keeps the images that match all filters except `reference`, which selects names, not images.
pub(super) fn retain(
    images: &mut Vec<ImageSummary>,
    selection: &Selection<'_>,
) -> Result<(), Error> {
    let candidate = |image: &ImageSummary| Candidate {
        id: image.id.clone(),
        names: image.names.iter().filter_map(|name| name.parse().ok()).collect(),
        digests: image.digests.clone(),
        created: Timestamp(image.created),
        labels: image.labels.clone(),
    };
    Ok(selection::image::retain(images, selection, candidate)?)
}
