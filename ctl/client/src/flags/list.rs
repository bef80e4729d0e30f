//! `--filter`, `--format` and `--quiet` of lists.

use clap::{Arg, Args};

use crate::error::Error;
use crate::flags::filter::Filter;
use crate::output::format::{Column, Format, Row, print_list};

/// Flags of a list that users can filter. [`help`] describes them.
#[derive(Args, Debug, Default)]
pub struct ListFlags {
    #[arg(short, long = "filter", value_name = "KEY=VALUE")]
    pub filters: Vec<Filter>,
    #[arg(long)]
    pub format: Option<Format>,
    /// Only display IDs
    // The high order puts it last in the help, also in commands that add their own flags.
    #[arg(short, long, display_order = 100)]
    pub quiet: bool,
}

impl ListFlags {
    pub fn print(&self, columns: &[Column], rows: Vec<Row>) -> Result<(), Error> {
        print_list(columns, rows, self.format.as_ref(), self.quiet)
    }
}

/// Completes the help of a list: the keys of its filter, and a template with some of its columns.
pub fn help(keys: &str, template: &str) -> impl FnMut(Arg) -> Arg {
    move |flag| match flag.get_id().as_str() {
        "filters" => flag.help(format!("Filter output by {keys}")),
        "format" => {
            flag.help(format!("Format output as table, json or a Go template such as {template}"))
        }
        _ => flag,
    }
}
