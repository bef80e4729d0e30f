//! The options in the label `swarm.backup`, such as `every=1h,keep=7d`.

use std::path::Path;
use std::time::Duration;

use crate::container_spec::clean_path;

const EVERY_MIN: Duration = Duration::from_mins(1);
const FAILOVER_MIN: Duration = Duration::from_mins(2);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// Ten years.
const DURATION_MAX: Duration = Duration::from_hours(3650 * 24);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    pub every: Duration,
    /// For this time, the last snapshot of each day is kept.
    pub keep: Duration,
    /// The longest pause of the containers. Zero reads the files while they are in use.
    pub pause: Duration,
    /// With `copy=off`: whether restic reads the volumes themselves, during the pause.
    pub is_in_place: bool,
    /// The time without contact after which the slot is restored elsewhere. Zero means never.
    pub failover: Duration,
    /// With `log=off`: whether a PostgreSQL only has its snapshots.
    pub omits_log: bool,
}

impl BackupSettings {
    /// The schedule of the swarm itself, and the defaults of services.
    pub const HOURLY: Self = Self {
        every: Duration::from_hours(1),
        keep: Duration::from_hours(30 * 24),
        pause: Duration::from_secs(10),
        is_in_place: false,
        failover: Duration::ZERO,
        omits_log: false,
    };

    pub fn parse(text: &str) -> Result<Self, String> {
        let mut settings = Self::HOURLY;
        let mut seen = vec![];
        PathOptions::parse(text)?;
        for (key, value) in options(text) {
            let value = value.as_str();
            let within = |min, max| {
                parse_within(value, min, max).map_err(|problem| format!("{key}: {problem}"))
            };
            let is_off = value.eq_ignore_ascii_case("off");
            match key.as_str() {
                "every" => settings.every = within(EVERY_MIN, DURATION_MAX)?,
                "keep" => settings.keep = within(Duration::ZERO, DURATION_MAX)?,
                "pause" if is_off => settings.pause = Duration::ZERO,
                "pause" => settings.pause = within(PAUSE_MIN, PAUSE_MAX)?,
                "copy" if is_off => settings.is_in_place = true,
                "log" if is_off => settings.omits_log = true,
                "copy" | "log" => {
                    return Err(format!("{key}: {value:?} is invalid: it can only be off"));
                }
                "failover" if is_off => settings.failover = Duration::ZERO,
                "failover" => settings.failover = within(FAILOVER_MIN, DURATION_MAX)?,
                "paths" => {}
                "exclude" => continue,
                _ => {
                    return Err(format!(
                        "unknown option {key:?}: valid are every, keep, pause, copy, failover, log, paths and exclude, and an empty value ends the backups"
                    ));
                }
            }
            if seen.contains(&key) {
                return Err(format!("{key} is given twice"));
            }
            seen.push(key);
        }
        if !seen.iter().any(|key| key == "every") {
            return Err("it needs an interval, such as every=1h".to_owned());
        }
        if settings.is_in_place && !seen.iter().any(|key| key == "pause") {
            return Err("copy=off pauses the task while restic reads all files: add the longest pause, such as pause=5m".to_owned());
        }
        Ok(settings)
    }

    /// Checks a new value. A stored one stays in effect, also if a part of it has none.
    pub fn check(text: &str) -> Result<(), String> {
        let keep = Self::parse(text)?.keep;
        if keep.is_zero() || keep >= super::DAY {
            return Ok(());
        }
        Err("keep: it counts whole days, so use 0s or at least 1d: six months are 180d".to_owned())
    }

    /// Whether the node keeps a second copy of the volumes.
    #[must_use]
    pub fn needs_copy(&self) -> bool {
        !self.is_in_place && !self.pause.is_zero()
    }
}

/// The options `paths` and `exclude` of the label `swarm.backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathOptions {
    /// Whether the paths count that the schedule has not had from its beginning.
    pub takes_all: bool,
    /// `paths=off` excludes `/`.
    pub excluded: Vec<String>,
}

impl PathOptions {
    /// Ignores all other options.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut parsed = Self::default();
        for (key, value) in options(text) {
            match (key.as_str(), value.to_ascii_lowercase().as_str()) {
                ("paths", "on") => parsed.takes_all = true,
                ("paths", "off") => parsed.excluded.push("/".to_owned()),
                ("paths", _) => {
                    return Err(format!("paths: {value:?} is invalid: it must be on or off"));
                }
                ("exclude", _) if value.starts_with('/') => {
                    parsed.excluded.push(clean_path(&value))
                }
                ("exclude", _) => {
                    return Err(format!(
                        "exclude: {value:?} is invalid: it must be an absolute path of the machine"
                    ));
                }
                _ => {}
            }
        }
        Ok(parsed)
    }

    #[must_use]
    pub fn excludes(&self, path: &str) -> bool {
        self.excluded.iter().any(|excluded| Path::new(path).starts_with(excluded))
    }
}

/// The keys in lowercase, with their values. As in CSV, a comma between double quotes is a part of
/// its value, and so is a doubled quote.
fn options(text: &str) -> Vec<(String, String)> {
    let has_pairs = text.matches('"').count().is_multiple_of(2);
    let mut is_quoted = false;
    let parts = text.split(|character| {
        is_quoted ^= has_pairs && character == '"';
        character == ',' && !is_quoted
    });
    let unquoted = |text: &str| {
        let inner = text.trim().strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        inner.map_or_else(|| text.trim().to_owned(), |inner| inner.replace("\"\"", "\""))
    };
    let options = parts.map(unquoted).filter(|option| !option.is_empty()).map(|option| {
        let (key, value) = option.split_once('=').unwrap_or((&option, ""));
        (key.trim().to_ascii_lowercase(), unquoted(value))
    });
    options.collect()
}

/// Also accepts whole days, such as `30d`.
fn parse_within(text: &str, min: Duration, max: Duration) -> Result<Duration, String> {
    let duration = crate::duration::parse_with_days(text)
        .map_err(|_| format!("{text:.40?} must be a duration such as 15m, 6h or 30d"))?;
    if duration < min {
        return Err(format!("it must be at least {min:?}"));
    }
    if duration > max {
        return Err(format!("it must be at most {max:?}"));
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exclude_names_any_path() {
        for (option, expected) in [
            (r#"exclude="/srv/a b,c""#, "/srv/a b,c"),
            (r#""exclude=/a,b""#, "/a,b"),
            (r#"exclude="/a,""b""""#, r#"/a,"b""#),
            (r#"exclude=/12" disks"#, r#"/12" disks"#),
        ] {
            let text = format!("{option},every=1h");
            assert_eq!(BackupSettings::parse(&text), Ok(BackupSettings::HOURLY), "{option}");
            assert_eq!(PathOptions::parse(&text).unwrap().excluded, [expected]);
        }
    }

    #[test]
    fn time_to_keep_without_an_effect_is_only_refused_in_a_new_value() {
        BackupSettings::parse("every=1d,keep=6m").unwrap();
        assert!(BackupSettings::check("every=1d,keep=6m").unwrap_err().contains("180d"));
        for text in ["every=1d,keep=0s", "every=1d,keep=24h"] {
            BackupSettings::check(text).unwrap();
        }
    }

    #[test]
    fn options_have_defaults_and_limits() {
        let parsed = BackupSettings::parse(" Every = 5m, keep=7d,pause=OFF,failover=2m,").unwrap();
        let seconds =
            [parsed.every, parsed.keep, parsed.pause, parsed.failover].map(|time| time.as_secs());
        assert_eq!(seconds, [300, 7 * 86_400, 0, 120]);
        assert_eq!(BackupSettings::parse("every=1h"), Ok(BackupSettings::HOURLY));
        assert!(BackupSettings::parse("every=1h,copy=off,pause=5m").unwrap().is_in_place);
        for (text, expected) in [
            ("keep=1d", "needs an interval"),
            ("every=59s", "every: it must be at least 60s"),
            ("every=4294967295d", "at most"),
            ("every=off", "must be a duration"),
            ("every=1h,every=2h", "twice"),
            ("every=1h,failover=1m", "failover: it must be at least 120s"),
            ("every=1h,pause=0", "pause: it must be at least"),
            ("every=1h,copy=off", "add the longest pause"),
            ("every=1h,copy=no", "can only be off"),
            ("every=1h,paths=all", "must be on or off"),
            ("every=1h,exclude=./movies", "must be an absolute path"),
            ("1h", "unknown option"),
        ] {
            let error = BackupSettings::parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
