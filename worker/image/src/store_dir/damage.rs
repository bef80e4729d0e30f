//! Opens a store whose files a bad disk has damaged. Nodes can fetch images again, so the store
//! forgets those that it cannot read, and the daemon starts.
//!
//! Running containers may have mounted the layers of such images. These layers are therefore only
//! moved to `damaged/`, and are deleted when a daemon starts without containers.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use types::volume_layout::data_variables;

use super::{DAMAGED, LAYERS, StoreDir};
use crate::Error;
use crate::database::{self, Database};

/// Reads the database of the store in `dir`. A damaged one is set aside with all layers.
pub(crate) fn read_database(dir: &Path) -> Result<Database, Error> {
    let error = match Database::read(dir) {
        Err(Error::Database { source, .. }) => source,
        result => return result,
    };
    // The layers go first: after a crash in between, a store without a database would delete them.
    set_aside(dir, vec![dir.join(LAYERS)])?;
    let path = dir.join(database::FILE);
    let renamed = path.with_extension("damaged");
    std::fs::rename(&path, &renamed).map_err(Error::failed_to("move", &path))?;
    tracing::error!(
        file = %renamed.display(),
        %error,
        "the list of images is damaged: check the disk. Services download their images again; \
         build or load those that only this node had"
    );
    Ok(Database::default())
}

/// Moves the existing ones of `paths` out of the store in `dir`.
fn set_aside(dir: &Path, paths: Vec<PathBuf>) -> Result<(), Error> {
    let damaged = dir.join(DAMAGED);
    for path in paths.iter().filter(|path| path.exists()) {
        let moved = files::create_private_dir(&damaged)
            .and_then(|()| tempfile::Builder::new().prefix("layers-").tempdir_in(&damaged))
            .and_then(|empty| std::fs::rename(path, empty.keep()));
        moved.map_err(Error::failed_to("move", path))?;
    }
    Ok(())
}

impl StoreDir {
    /// Completes the records from the configurations, and forgets images with a damaged one. The
    /// next change of the store writes that to the database.
    pub(crate) fn read_configurations(&self) -> Result<(), Error> {
        let mut state = self.state();
        let database = &mut state.database;
        let mut affected_layers = Vec::new();
        database.images.retain(|id, image| match self.read_config(*id) {
            Ok(document) => {
                image.data_variables = data_variables(&document.config.env);
                image.volumes = document.config.volumes;
                true
            }
            // The file may be intact, and readable later.
            Err(Error::Store { source, .. }) if source.kind() != ErrorKind::NotFound => {
                tracing::warn!(image = %id, error = %source, "cannot read the image");
                true
            }
            Err(error) => {
                tracing::error!(image = %id, %error, "removed a damaged image: check the disk");
                affected_layers.append(&mut image.layers);
                false
            }
        });
        database.names.retain(|_, id| database.images.contains_key(id));
        // Other layers without an image belong to the build cache, which has not pinned them yet.
        let unused = database.take_unreferenced(|layer| !affected_layers.contains(layer));
        set_aside(self.path(), unused.into_iter().map(|layer| self.layer(layer)).collect())
    }
}
