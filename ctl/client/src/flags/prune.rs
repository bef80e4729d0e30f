//! Flags and output of commands that remove everything unused.

use clap::{Arg, Args};

use crate::error::Error;
use crate::flags::filter::{Filter, Filters};
use crate::output;
use crate::output::human;

/// `--filter` and `--force`. Each command describes its own filters with [`help`].
#[derive(Args, Debug, Default)]
pub struct PruneFlags {
    #[arg(long = "filter", value_name = "KEY=VALUE")]
    pub filters: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
}

impl PruneFlags {
    /// The filters. An unknown key is an error.
    pub fn filters(&self, valid_keys: &[&str]) -> Result<Filters<'_>, Error> {
        Ok(Filters::new(&self.filters, valid_keys)?)
    }

    /// The filters as `KEY=VALUE`, the form in which requests to the daemon contain them.
    pub fn texts(&self) -> Vec<String> {
        self.filters.iter().map(|Filter { key, value }| format!("{key}={value}")).collect()
    }

    /// Prompts the user for confirmation, unless `--force` is set.
    pub async fn confirm(&self, warning: &str) -> Result<bool, Error> {
        Ok(self.force || output::confirm(warning).await?)
    }
}

/// Whether the user has selected everything, with `--all` or with the filter `key=value_for_all`,
/// such as `dangling=false`. Fails if the flag and the filters contradict each other.
pub fn selects_all(
    has_all_flag: bool,
    filters: &Filters<'_>,
    key: &str,
    value_for_all: bool,
) -> Result<bool, Error> {
    // `None` until the flag or a filter has decided.
    let mut selected = has_all_flag.then_some(true);
    for text in filters.values(key) {
        let invalid = |problem| Error::Usage(format!("invalid filter {key}={text}: {problem}"));
        let is_all = match text.to_ascii_lowercase().as_str() {
            "true" | "1" => value_for_all,
            "false" | "0" => !value_for_all,
            _ => return Err(invalid("valid values are true, false, 1, 0")),
        };
        if selected.is_some_and(|earlier| earlier != is_all) {
            return Err(invalid("it contradicts --all or another filter"));
        }
        selected = Some(is_all);
    }
    Ok(selected.unwrap_or(false))
}

/// A function for clap's `mut_args` that completes the help with the keys of the filters.
pub fn help(keys: &str) -> impl FnMut(Arg) -> Arg {
    move |flag| match flag.get_id().as_str() {
        "filters" => flag.help(format!("Only remove what matches a filter: {keys}")),
        _ => flag,
    }
}

/// Prints removed objects under a title, as in Docker.
pub fn print_deleted(title: &str, names: &[String]) -> Result<(), Error> {
    if names.is_empty() {
        return Ok(());
    }
    output::line(format!("Deleted {title}:"))?;
    names.iter().try_for_each(output::line)?;
    Ok(output::line("")?)
}

pub fn print_reclaimed(bytes: u64) -> Result<(), Error> {
    let size = human::size(bytes);
    Ok(output::line(format!("Total reclaimed space: {size}"))?)
}
