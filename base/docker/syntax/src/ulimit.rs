//! `--ulimit NAME=SOFT[:HARD]`.

use types::container_spec::Ulimit;

/// Parses a resource limit. The hard limit defaults to the soft limit.
pub fn ulimit(text: &str) -> Result<Ulimit, String> {
    let wrong = || "it must be NAME=SOFT or NAME=SOFT:HARD, with -1 for unlimited".to_owned();
    let (name, values) = text.split_once('=').ok_or_else(wrong)?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    let number = |text: &str| text.parse::<i64>().map_err(|_| wrong());
    if name.is_empty() {
        return Err(wrong());
    }
    Ok(Ulimit { name: name.into(), soft: number(soft)?, hard: number(hard)? })
}
