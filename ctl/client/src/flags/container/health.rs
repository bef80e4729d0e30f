//! Health check flags.

use std::time::Duration;

use clap::Args;
use types::ContainerSpec;
use types::container_spec::Healthcheck;
use types::duration;

use crate::error::Error;
use crate::flags::parse::count;

/// As the only word of a test, this disables the image's health check.
const DISABLED: &str = "NONE";

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Health")]
pub struct HealthFlags {
    /// Command to run to check health
    #[arg(long, value_name = "COMMAND")]
    health_cmd: Option<String>,
    /// Time between running the check [default: the image's, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    health_interval: Option<Duration>,
    /// Maximum time to allow one check to run [default: the image's, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    health_timeout: Option<Duration>,
    /// Consecutive failures needed to report unhealthy [default: the image's, or 3]
    #[arg(long, value_name = "NUMBER", value_parser = count)]
    health_retries: Option<u64>,
    /// Start period in which failures are not counted [default: the image's, or none]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    health_start_period: Option<Duration>,
    /// Time between running the check during the start period [default: the image's, or 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, allow_hyphen_values = true)]
    health_start_interval: Option<Duration>,
    /// Disable the image's health check
    #[arg(long, conflicts_with_all = [
        "health_cmd", "health_interval", "health_timeout", "health_retries",
        "health_start_period", "health_start_interval",
    ])]
    no_healthcheck: bool,
}

impl HealthFlags {
    pub fn apply(self, container: &mut ContainerSpec) -> Result<(), Error> {
        if self.no_healthcheck {
            container.healthcheck =
                Some(Healthcheck { test: vec![DISABLED.to_owned()], ..Healthcheck::default() });
            return Ok(());
        }
        let has_timing_flag = self.health_interval.is_some()
            || self.health_timeout.is_some()
            || self.health_retries.is_some()
            || self.health_start_period.is_some()
            || self.health_start_interval.is_some();
        let mut check = container.healthcheck.clone().unwrap_or_default();
        // An empty test selects the image's command. `CMD-SHELL` runs a command in a shell.
        match self.health_cmd {
            Some(command) if command.is_empty() => check.test = vec![],
            Some(command) => check.test = vec!["CMD-SHELL".to_owned(), command],
            None if check.test == [DISABLED] && has_timing_flag => check.test = vec![],
            None => {}
        }
        for (field, flag_value) in [
            (&mut check.interval, self.health_interval),
            (&mut check.timeout, self.health_timeout),
            (&mut check.start_period, self.health_start_period),
            (&mut check.start_interval, self.health_start_interval),
        ] {
            *field = flag_value.unwrap_or(*field);
        }
        if let Some(retries) = self.health_retries {
            check.retries = u32::try_from(retries).map_err(|_| {
                let max = u32::MAX;
                Error::Usage(format!("invalid value {retries} for --health-retries: at most {max}"))
            })?;
        }
        // Without any setting, the spec has no check, so that the image's applies.
        container.healthcheck = (check != Healthcheck::default()).then_some(check);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_set_disable_and_enable_the_check() {
        let mut container = ContainerSpec::default();
        HealthFlags::default().apply(&mut container).unwrap();
        assert_eq!(container.healthcheck, None);
        let flags = HealthFlags {
            health_cmd: Some("curl -f localhost".into()),
            health_retries: Some(2),
            ..HealthFlags::default()
        };
        flags.apply(&mut container).unwrap();
        let check = container.healthcheck.clone().unwrap();
        assert_eq!(check.test, ["CMD-SHELL", "curl -f localhost"]);
        assert_eq!(check.retries, 2);
        let disable = HealthFlags { no_healthcheck: true, ..HealthFlags::default() };
        disable.apply(&mut container).unwrap();
        assert_eq!(container.healthcheck.clone().unwrap().test, ["NONE"]);
        let reenable =
            HealthFlags { health_interval: Some(Duration::from_secs(1)), ..HealthFlags::default() };
        reenable.apply(&mut container).unwrap();
        assert_eq!(container.healthcheck.unwrap().test, Vec::<String>::new());
    }
}
