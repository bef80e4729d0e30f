//! Merges layers into one, with hard links to their files. In the overlayfs format of layers, a
//! *whiteout* marks a deleted file, and an *opaque* directory hides its content in lower layers.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;

use archive::opaque_attribute;
use image::LayerPin;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::error::Error;
use crate::resources::BuildResources;

/// Returns a single layer that is equivalent to `layers`, which start with the lowest. Blocks.
pub(crate) fn squash(resources: &BuildResources, layers: &[LayerPin]) -> Result<LayerPin, Error> {
    let images = resources.images();
    let work = resources.temp_dir()?;
    let merged = work.path().join("merged");
    // The directories come topmost first, so that each layer is added below the merged ones.
    for directory in images.layer_directories(&crate::view::layer_digests(layers))? {
        add_below(&directory, &merged).map_err(|error| Error::file("merge", &directory, error))?;
    }
    Ok(images.add_layer(&merged)?)
}

/// Adds the files of a lower layer to `merged`, unless the higher layers in `merged` hide them.
/// Follows no links.
fn add_below(lower: &Path, merged: &Path) -> io::Result<()> {
    let lower_metadata = lower.symlink_metadata()?;
    // Adding entries changes the time of a directory, so it is set last.
    let modified = match merged.symlink_metadata() {
        // The higher entry hides the lower one.
        Ok(higher) if !higher.is_dir() || is_opaque(merged) => return Ok(()),
        // The lower entry, a file or whiteout, hid the layers below it, as the directory must now.
        Ok(_) if !lower_metadata.is_dir() => return make_opaque(merged),
        Ok(higher) => higher.modified()?,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        // In the remaining cases, no higher layer has this path.
        Err(_) if !lower_metadata.is_dir() => return fs::hard_link(lower, merged),
        Err(_) => {
            fs::create_dir(merged)?;
            chown(merged, Some(lower_metadata.uid()), Some(lower_metadata.gid()))?;
            fs::set_permissions(merged, lower_metadata.permissions())?;
            lower_metadata.modified()?
        }
    };
    for entry in fs::read_dir(lower)? {
        let name = entry?.file_name();
        add_below(&lower.join(&name), &merged.join(&name))?;
    }
    if is_opaque(lower) {
        make_opaque(merged)?;
    }
    File::open(merged)?.set_modified(modified)
}

/// Whether a directory has the attribute with the value `y`. Reading a missing one fails.
fn is_opaque(directory: &Path) -> bool {
    let mut value = [0];
    getxattr(directory, opaque_attribute(), &mut value).is_ok() && value == *b"y"
}

fn make_opaque(directory: &Path) -> io::Result<()> {
    Ok(setxattr(directory, opaque_attribute(), b"y", XattrFlags::empty())?)
}
