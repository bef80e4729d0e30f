//! Reports a build to its user: the ID and tags of the image, `--iidfile` and `--metadata-file`.

use ctl_client::error::Error;
use ctl_client::output;
use proto::builds::Built;
use types::id::short_id;

use super::exports::Output;
use super::{Build, ProgressMode};

impl Build {
    /// Whether the progress mode allows notes for the user on standard error.
    pub(super) fn shows_notes(&self) -> bool {
        !self.quiet && !matches!(self.progress, ProgressMode::Quiet | ProgressMode::Rawjson)
    }

    /// Writes the files of `--iidfile` and `--metadata-file`, and prints the image ID and tags.
    pub(super) fn report_result(&self, built: &Built) -> Result<(), Error> {
        if let Some(path) = &self.iidfile {
            std::fs::write(path, &built.id).map_err(Error::at(path))?;
        }
        if let Some(path) = &self.metadata_file {
            // These keys are those of the metadata file of Buildx.
            let metadata = serde_json::json!({
                "containerimage.config.digest": built.id,
                "containerimage.digest": built.digest,
                "image.name": self.tag.join(","),
            });
            std::fs::write(path, format!("{metadata:#}\n")).map_err(Error::at(path))?;
        }
        // If `--output` writes an archive to standard output, more text would corrupt it.
        if self.output.iter().any(Output::is_standard_output) {
            return Ok(());
        }
        if self.quiet {
            return Ok(output::line(&built.id)?);
        }
        let id = built.id.trim_start_matches("sha256:");
        output::line(format!("Successfully built {}", short_id(id)))?;
        for name in &self.tag {
            output::line(format!("Successfully tagged {name}"))?;
        }
        Ok(())
    }
}
