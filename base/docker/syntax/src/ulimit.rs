//! `--ulimit NAME=SOFT[:HARD]`.

use types::container_spec::Ulimit;

/// Parses a resource limit. The hard limit defaults to the soft limit.
pub fn ulimit(text: &str) -> Result<Ulimit, String> {
    let malformed = || "it must be NAME=SOFT or NAME=SOFT:HARD, with -1 for unlimited".to_owned();
    let (name, values) = text.split_once('=').ok_or_else(malformed)?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    let number = |text: &str| text.parse::<i64>().map_err(|_| malformed());
    if name.is_empty() {
        return Err(malformed());
    }
    Ok(Ulimit { name: name.into(), soft: number(soft)?, hard: number(hard)? })
}
