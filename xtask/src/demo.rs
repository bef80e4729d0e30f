//! `demo`: builds the programs and runs the demo of `tests/harness`.

use std::path::Path;

use anyhow::{Result, bail};

use crate::{build, packages};

pub(crate) fn run(options: &[&str]) -> Result<()> {
    // The build can take minutes: report wrong options before it.
    check_options(options)?;
    packages::require_root("demo")?;
    let uses_playground =
        options.iter().any(|option| *option == "--shell" || option.ends_with("-page"));
    packages::install(if uses_playground { packages::PLAYGROUND } else { packages::DEMO });
    let programs = build::programs()?;
    build::run(build::lab_command(programs.join("demo")).args(options))
}

fn check_options(options: &[&str]) -> Result<()> {
    match options {
        [] | ["--shell"] => Ok(()),
        ["--keep", rest @ ..] => check_options(rest),
        [option @ ("--image" | "--check-page" | "--write-page"), rest @ ..] => match rest {
            [] => bail!("{option} needs a file"),
            [file, rest @ ..] if Path::new(file).is_file() => check_options(rest),
            [file, ..] => bail!("{option} {file}: no such file"),
        },
        [other, ..] => {
            bail!(
                "unknown option {other:?}: valid options are --image FILE and --keep, or --shell alone"
            )
        }
    }
}
