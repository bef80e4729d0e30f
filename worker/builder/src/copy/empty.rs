//! Prepares a copy to an empty directory, such as `COPY . .` after `WORKDIR`. It needs nothing of
//! the lower layers, so it avoids the additional work of overlayfs for each file.

use std::path::Path;

use archive::Node;
use dockerfile::is_pattern;
use runtime::LayerMount;
use rustix::fs::{Mode, OFlags, fchmod, fstat};
use rustix::io::Errno;

use super::{Copier, Owner};
use crate::error::Error;
use crate::step::CopyStep;

const OPEN_DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY);

/// If the step can copy from `source` directly to the new layer (the directory `upper`) instead of
/// through the overlay `merged`, creates the destination in that layer and returns the layer.
pub(crate) fn prepare_direct_target(
    step: &CopyStep,
    source: &LayerMount,
    merged: &LayerMount,
    owner: Owner,
    upper: &Path,
) -> Result<Option<LayerMount>, Error> {
    // A second source, here-document or parent could follow a copied link into a lower layer.
    if step.sources.len() != 1 || !step.documents.is_empty() || step.keeps_parents {
        return Ok(None);
    }
    let destination = step.destination.as_str();
    // After an error, the normal copy runs and reports it.
    let is_empty_or_missing = match merged.open(destination, OPEN_DIRECTORY) {
        Ok(found) => {
            Node::new(found).is_ok_and(|node| node.names().is_ok_and(|names| names.is_empty()))
        }
        Err(errno) => errno == Errno::NOENT,
    };
    let from = types::container_spec::clean_path(&step.sources[0]);
    if !is_empty_or_missing || is_pattern(&from) || source.open(&from, OPEN_DIRECTORY).is_err() {
        return Ok(None);
    }
    let mut copier = Copier::for_step(step, merged, owner)?;
    copier.create_directories(destination)?;
    copier.tree.finish()?;
    // Setting the same mode again makes overlayfs copy an existing directory to the new layer.
    merged
        .open(destination, OPEN_DIRECTORY)
        .and_then(|directory| fchmod(&directory, Mode::from_raw_mode(fstat(&directory)?.st_mode)))
        .map_err(|errno| Error::file("change", destination.as_ref(), errno))?;
    let layer = LayerMount::directory(upper)?;
    // If the destination leads through a link, it has another path in the layer.
    let has_path = layer.open(destination, OPEN_DIRECTORY).is_ok();
    Ok(has_path.then_some(layer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copy_of_a_directory_to_an_empty_one_is_direct() {
        if !rustix::process::geteuid().is_root() {
            return test_machine::skip("only root can create files of root");
        }
        let dir = tempfile::tempdir().unwrap();
        for path in ["image/empty", "image/full/a", "other", "source/a"] {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        std::fs::write(dir.path().join("source/file"), "").unwrap();
        std::fs::write(dir.path().join("image/file"), "").unwrap();
        let open = |name| LayerMount::directory(&dir.path().join(name)).unwrap();
        let source = open("source");
        let image = open("image");
        // `image` serves as both the overlay and its new layer. The layer `other` lacks the
        // destination, as if the path had led through a symbolic link.
        for (sources, destination, upper, is_direct) in [
            (".", "/empty/", "image", true),
            ("a", "/new/below", "image", true),
            (".", "/empty", "other", false),
            (".", "/full", "image", false),
            (".", "/file", "image", false),
            ("file", "/name", "image", false),
            ("missing", "/name", "image", false),
            ("*", "/empty/", "image", false),
            ("a a", "/empty/", "image", false),
        ] {
            let step = CopyStep {
                sources: sources.split(' ').map(str::to_owned).collect(),
                destination: destination.to_owned(),
                ..CopyStep::default()
            };
            let result =
                prepare_direct_target(&step, &source, &image, None, &dir.path().join(upper));
            assert_eq!(result.unwrap().is_some(), is_direct, "{step:?}");
        }
        assert!(!dir.path().join("image/name").exists(), "a refusal creates no destination");
    }
}
