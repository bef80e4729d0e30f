//! Limits of build plans, because variables and stages let a small Dockerfile expand hugely. An
//! error refers to the `lines` of the instruction that exceeds a limit.

use dockerfile::{Error, Lines};

/// Maximum number of warnings about variables. The evaluator drops further ones.
pub(super) const WARNINGS_MAX: usize = 100;
/// Maximum size of all texts after the replacement of variables, in whole MiB.
const TEXT_MIB_MAX: usize = 64;
const VARIABLES_MAX: usize = 4096;
/// Maximum length of a chain of stages that need each other.
const DEPTH_MAX: usize = 100;
/// Maximum number of downloads. The evaluator adds identical ones only once.
const DOWNLOADS_MAX: usize = 1000;

/// The amounts that a plan has used. Adding to one fails if it exceeds its limit.
#[derive(Default)]
pub(super) struct Usage {
    text_bytes: usize,
    depth: usize,
    downloads: usize,
}

impl Usage {
    pub(super) fn add_text(&mut self, bytes: usize, lines: Lines) -> Result<(), Error> {
        self.text_bytes += bytes;
        let what = "MiB of text after the replacement of variables";
        check(self.text_bytes / (1024 * 1024), TEXT_MIB_MAX, what, lines)
    }

    pub(super) fn add_download(&mut self, lines: Lines) -> Result<(), Error> {
        self.downloads += 1;
        check(self.downloads, DOWNLOADS_MAX, "downloads", lines)
    }

    /// Counts a stage as being evaluated, until [`Self::leave_stage`].
    pub(super) fn enter_stage(&mut self, lines: Lines) -> Result<(), Error> {
        self.depth += 1;
        check(self.depth, DEPTH_MAX, "stages in a chain", lines)
    }

    pub(super) fn leave_stage(&mut self) {
        self.depth -= 1;
    }
}

pub(super) fn check_variables(count: usize, lines: Lines) -> Result<(), Error> {
    check(count, VARIABLES_MAX, "variables", lines)
}

fn check(count: usize, max: usize, what: &str, lines: Lines) -> Result<(), Error> {
    if count > max {
        return Err(Error::new(lines, format!("the build has more than {max} {what}")));
    }
    Ok(())
}
