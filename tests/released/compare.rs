//! Compares an interface with that of the last release. Each crate with an interface includes this
//! file in its tests.

use std::collections::BTreeSet;
use std::path::Path;

/// Fails if the last release had elements, such as flags, that `current` lacks. The file `name` in
/// `tests/released` lists the released elements, one per line.
///
/// With `UPDATE_RELEASED=1`, it overwrites the file with the current elements and checks nothing.
pub(crate) fn check(name: &str, current: impl IntoIterator<Item = String>) -> Result<(), String> {
    let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut candidates = crate_dir.ancestors().map(|root| root.join("tests/released"));
    let released_dir =
        candidates.find(|dir| dir.is_dir()).ok_or("tests/released does not exist")?;
    let path = released_dir.join(name);
    let with_path = |error: std::io::Error| format!("{}: {error}", path.display());
    let current: BTreeSet<String> = current.into_iter().collect();
    if std::env::var_os("UPDATE_RELEASED").is_some() {
        let lines: String = current.iter().map(|line| format!("{line}\n")).collect();
        return std::fs::write(&path, lines).map_err(with_path);
    }
    let released = std::fs::read_to_string(&path).map_err(with_path)?;
    let missing: Vec<&str> = released.lines().filter(|line| !current.contains(*line)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the last release had these, and programs of users need them (tests/released/README.md):\n  {}",
        missing.join("\n  ")
    ))
}
