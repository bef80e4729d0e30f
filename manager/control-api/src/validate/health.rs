//! Validates health checks.

use std::time::Duration;

use types::container_spec::Healthcheck;

use super::{Checked, Invalid, text};

/// Minimum duration, as in Docker. Zero selects the default.
const DURATION_MIN: Duration = Duration::from_millis(1);

pub fn healthcheck(check: &Healthcheck) -> Checked {
    let field = |name: &str| format!("ContainerSpec.Healthcheck.{name}");
    let durations = [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ];
    for (name, duration) in durations {
        if !duration.is_zero() && duration < DURATION_MIN {
            let problem = format!("{duration:?} is too short: it must be 0 or at least 1ms");
            return Err(Invalid::new(field(name), problem));
        }
    }
    for (index, word) in check.test.iter().enumerate() {
        text::no_nul(field(&format!("Test[{index}]")), word)?;
    }
    let problem = match check.test.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] | ["NONE"] | ["CMD-SHELL", _, ..] => return Ok(()),
        ["CMD", program, ..] if !program.is_empty() => return Ok(()),
        ["CMD", ..] => "CMD requires a program".to_owned(),
        ["CMD-SHELL"] => "CMD-SHELL requires a command".to_owned(),
        ["NONE", ..] => "NONE does not accept arguments".to_owned(),
        [other, ..] => {
            format!("{other:?} is not a valid test type: valid values are NONE, CMD and CMD-SHELL")
        }
    };
    Err(Invalid::new(field("Test"), problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_and_durations_are_validated() {
        let check = |test: &[&str], interval_us| Healthcheck {
            test: test.iter().map(|word| String::from(*word)).collect(),
            interval: Duration::from_micros(interval_us),
            ..Healthcheck::default()
        };
        // The second argument is the interval in microseconds: 1000 is the minimum, 0 the default.
        for test in
            [&[][..], &["NONE"], &["CMD", "true"], &["CMD-SHELL", "a b"], &["CMD-SHELL", "a", "b"]]
        {
            assert_eq!(healthcheck(&check(test, 1000)), Ok(()), "{test:?}");
        }
        for test in [
            &["CMD"][..],
            &["CMD", ""],
            &["CMD-SHELL"],
            &["NONE", "a"],
            &["curl"],
            &["CMD", "a\0b"],
        ] {
            assert!(healthcheck(&check(test, 0)).is_err(), "{test:?}");
        }
        let error = healthcheck(&check(&[], 999)).unwrap_err().to_string();
        assert!(error.starts_with("ContainerSpec.Healthcheck.Interval: 999µs"), "{error}");
    }
}
