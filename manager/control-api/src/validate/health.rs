//! Validates health checks.

use std::time::Duration;

use types::container_spec::Healthcheck;

use super::{Checked, Invalid, text};

/// Minimum of the intervals and timeouts of a health check, as in Docker. Zero selects the default.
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
    let words: Vec<&str> = check.test.iter().map(String::as_str).collect();
    let problem = match words[..] {
        // An empty test inherits that of the image.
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

    fn validate(command: &[&str], interval: Duration) -> Checked {
        let test = command.iter().map(|word| String::from(*word)).collect();
        healthcheck(&Healthcheck { test, interval, ..Healthcheck::default() })
    }

    #[test]
    fn commands_need_a_known_type_and_its_arguments() {
        let valid: [&[&str]; 5] =
            [&[], &["NONE"], &["CMD", "true"], &["CMD-SHELL", "a b"], &["CMD-SHELL", "a", "b"]];
        for command in valid {
            assert_eq!(validate(command, DURATION_MIN), Ok(()), "{command:?}");
        }
        let invalid: [&[&str]; 6] =
            [&["CMD"], &["CMD", ""], &["CMD-SHELL"], &["NONE", "a"], &["curl"], &["CMD", "a\0b"]];
        for command in invalid {
            assert!(validate(command, Duration::ZERO).is_err(), "{command:?}");
        }
    }

    #[test]
    fn short_durations_are_rejected() {
        let error = validate(&[], Duration::from_micros(999)).unwrap_err().to_string();
        assert!(error.starts_with("ContainerSpec.Healthcheck.Interval: 999µs"), "{error}");
    }
}
