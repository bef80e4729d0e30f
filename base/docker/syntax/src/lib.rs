//! Docker's syntax for values, which flags, compose files and API requests share.

pub mod amount;
pub mod csv;
pub mod daemon_json;
pub mod detach_keys;
pub mod device;
pub mod duration;
pub mod env;
pub mod host;
pub mod human;
pub mod key;
pub mod mount;
pub mod natural;
pub mod port;
pub mod restart;
pub mod security;
pub mod tmpfs;
pub mod ulimit;
pub mod volume;
pub mod words;

/// Parses `KEY=VALUE`, or `KEY` with an empty value, as in labels.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.trim().is_empty() {
        return Err("it must be KEY=VALUE or KEY".to_owned());
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses `size=BYTES`, the only storage option of a container.
pub fn storage_size(text: &str) -> Result<u64, String> {
    let size = text.strip_prefix("size=");
    amount::bytes(size.ok_or("the only option is size, such as size=10g")?)
}

/// Parses the value of a boolean flag.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err("it must be true or false".to_owned()),
    }
}

/// Parses a limit. Docker writes -1 for unlimited, which is 0 in a spec.
pub fn count_or_unlimited(text: &str) -> Result<u64, String> {
    if text == "-1" { Ok(0) } else { count(text) }
}

/// Parses an unsigned number. Negative numbers have their own error.
pub fn count(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| {
        if text.strip_prefix('-').is_some_and(|rest| rest.parse::<u64>().is_ok()) {
            "it cannot be negative".to_owned()
        } else {
            "it must be a whole number".to_owned()
        }
    })
}

#[cfg(test)]
mod tests;
