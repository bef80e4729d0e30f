//! Health checks of containers.

use std::convert::Infallible;
use std::time::Duration;

use docker_wire::health::{HealthResult, HealthStatus};
use image::ImageConfig;
use runtime::{Container, ExecResult};
use tokio::time::Instant;
use types::Timestamp;
use types::container_spec::Healthcheck;

use crate::health_log::HealthLog;
use crate::problem::Problem;

const INTERVAL_DEFAULT: Duration = Duration::from_secs(30);

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Docker's default interval during the start period.
const START_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);

/// Docker's default number of consecutive failures.
const RETRIES_DEFAULT: u32 = 3;

/// A health check with all values set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    args: Vec<String>,
    interval: Duration,
    timeout: Duration,
    start_period: Duration,
    start_interval: Duration,
    retries: u32,
}

/// The check of the spec, with the values of the image's check for the fields that it does not set.
pub(crate) fn merged(spec: Option<&Healthcheck>, image: &ImageConfig) -> Option<Healthcheck> {
    let (Some(in_spec), Some(in_image)) = (spec, &image.healthcheck) else {
        return spec.or(image.healthcheck.as_ref()).cloned();
    };
    Some(Healthcheck {
        test: or_fallback(in_spec.test.clone(), in_image.test.clone()),
        interval: or_fallback(in_spec.interval, in_image.interval),
        timeout: or_fallback(in_spec.timeout, in_image.timeout),
        start_period: or_fallback(in_spec.start_period, in_image.start_period),
        start_interval: or_fallback(in_spec.start_interval, in_image.start_interval),
        retries: or_fallback(in_spec.retries, in_image.retries),
    })
}

/// Returns `value`, or `fallback` if `value` is zero or empty.
fn or_fallback<T: Default + PartialEq>(value: T, fallback: T) -> T {
    if value == T::default() { fallback } else { value }
}

impl Probe {
    /// Combines the check of the spec with that of the image; `None` if there is none.
    pub(crate) fn new(spec: Option<&Healthcheck>, image: &ImageConfig) -> Option<Self> {
        let check = merged(spec, image)?;
        let test = &check.test;
        let args = match test.split_first().map(|(kind, rest)| (kind.as_str(), rest)) {
            Some(("CMD", args)) if !args.is_empty() => args.to_vec(),
            Some(("CMD-SHELL", words)) if !words.is_empty() => {
                let mut args = match &image.shell[..] {
                    [] => vec!["/bin/sh".to_owned(), "-c".to_owned()],
                    shell => shell.to_vec(),
                };
                args.extend_from_slice(words);
                args
            }
            // `NONE` disables the check. An invalid check of an image is ignored, as in Docker.
            Some(_) | None => return None,
        };
        Some(Self {
            args,
            interval: or_fallback(check.interval, INTERVAL_DEFAULT),
            timeout: or_fallback(check.timeout, TIMEOUT_DEFAULT),
            start_period: check.start_period,
            start_interval: or_fallback(check.start_interval, START_INTERVAL_DEFAULT),
            retries: or_fallback(check.retries, RETRIES_DEFAULT),
        })
    }

    /// Waits until the container is healthy. Returns the reason if it becomes unhealthy.
    pub(crate) async fn until_healthy(
        &self,
        container: &Container,
        log: &HealthLog,
        problem: &Problem,
    ) -> Result<(), String> {
        let mut history = CheckHistory::default();
        loop {
            match self.check(&mut history, container, log, problem).await {
                HealthState::Healthy => return Ok(()),
                HealthState::Unhealthy(why) => return Err(why),
                HealthState::Unknown => {}
            }
        }
    }

    /// Waits until a healthy container becomes unhealthy, and returns the reason.
    pub(crate) async fn until_unhealthy(
        &self,
        container: &Container,
        log: &HealthLog,
        problem: &Problem,
    ) -> String {
        let mut history = CheckHistory { was_healthy: true, ..CheckHistory::default() };
        log.resume();
        loop {
            let state = self.check(&mut history, container, log, problem).await;
            if let HealthState::Unhealthy(why) = state {
                return why;
            }
        }
    }

    /// Checks forever and only logs the results, for a container that may stay unhealthy.
    pub(crate) async fn watch(
        &self,
        container: &Container,
        log: &HealthLog,
        problem: &Problem,
    ) -> Infallible {
        let mut history = CheckHistory::default();
        loop {
            self.check(&mut history, container, log, problem).await;
        }
    }

    /// Waits for the time of the next check, and runs it.
    async fn check(
        &self,
        history: &mut CheckHistory,
        container: &Container,
        log: &HealthLog,
        problem: &Problem,
    ) -> HealthState {
        tokio::time::sleep(self.next_delay(history, history.started.elapsed())).await;
        // A container cannot respond while the daemon has paused it, such as for a volume export. A
        // check during which the pause began does not count either.
        if container.is_held() {
            return HealthState::Unknown;
        }
        let result = self.run_check(container, log, problem).await;
        if container.is_held() {
            return HealthState::Unknown;
        }
        let state = history.add(self, history.started.elapsed(), result);
        let status = match &state {
            HealthState::Healthy => Some(HealthStatus::Healthy),
            HealthState::Unhealthy(_) => Some(HealthStatus::Unhealthy),
            HealthState::Unknown => None,
        };
        log.set(status, history.failures_in_row);
        state
    }

    /// Delay until the next check.
    fn next_delay(&self, history: &CheckHistory, since_start: Duration) -> Duration {
        if !history.was_healthy && since_start < self.start_period {
            self.start_interval
        } else {
            self.interval
        }
    }

    /// Runs the check, and reports its output if it fails.
    async fn run_check(
        &self,
        container: &Container,
        log: &HealthLog,
        problem: &Problem,
    ) -> ProbeResult {
        let start = Timestamp::now();
        let ended =
            container.exec(&self.args, self.timeout).await.map_err(|error| error.to_string());
        let result = self.evaluate(&ended);
        // As in Docker, a check that timed out or could not be executed has the exit code -1.
        let (exit_code, output) = match (ended, &result) {
            (Ok(ended), _) if !ended.timed_out => (ended.code, ended.output),
            (Ok(ended), _) => (-1, timeout_output(self.timeout, &ended.output)),
            (_, ProbeResult::Failed(why)) => (-1, why.clone()),
            (_, ProbeResult::Good) => (0, String::new()),
        };
        log.add(HealthResult { start, end: Timestamp::now(), exit_code, output });
        match &result {
            ProbeResult::Good => problem.clear(),
            ProbeResult::Failed(why) => problem.set(format!("health check failed: {why}")),
        }
        result
    }

    fn evaluate(&self, ended: &Result<ExecResult, String>) -> ProbeResult {
        match ended {
            Ok(ended) if ended.timed_out => {
                ProbeResult::Failed(format!("no response within {:?}", self.timeout))
            }
            Ok(ended) if ended.code == 0 => ProbeResult::Good,
            Ok(ended) => {
                let code = format!("exit code {}", ended.code);
                ProbeResult::Failed(with_output(code, &ended.output))
            }
            Err(error) => ProbeResult::Failed(error.clone()),
        }
    }
}

/// Docker's text for a check that was too slow.
fn timeout_output(timeout: Duration, output: &str) -> String {
    let separator = if output.is_empty() { "" } else { ": " };
    format!("Health check exceeded timeout ({timeout:?}){separator}{output}")
}

/// The reason of a failure with the output of the check, if it has any.
fn with_output(reason: String, output: &str) -> String {
    match output.trim() {
        "" => reason,
        output => format!("{reason}: {output}"),
    }
}

/// Result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ProbeResult {
    Good,
    Failed(String),
}

/// The verdict after a check. `Unknown` means that the status of the container stays as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HealthState {
    Unknown,
    Healthy,
    Unhealthy(String),
}

#[derive(Debug)]
struct CheckHistory {
    started: Instant,
    was_healthy: bool,
    failures_in_row: u32,
}

impl Default for CheckHistory {
    fn default() -> Self {
        Self { started: Instant::now(), was_healthy: false, failures_in_row: 0 }
    }
}

impl CheckHistory {
    fn add(&mut self, probe: &Probe, since_start: Duration, response: ProbeResult) -> HealthState {
        match response {
            ProbeResult::Good => {
                self.was_healthy = true;
                self.failures_in_row = 0;
                HealthState::Healthy
            }
            // Failures during the start period do not count until the first success.
            ProbeResult::Failed(_) if !self.was_healthy && since_start < probe.start_period => {
                HealthState::Unknown
            }
            ProbeResult::Failed(why) => {
                self.failures_in_row += 1;
                if self.failures_in_row >= probe.retries {
                    HealthState::Unhealthy(why)
                } else {
                    HealthState::Unknown
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(test: &[&str]) -> Healthcheck {
        Healthcheck {
            test: test.iter().map(|word| String::from(*word)).collect(),
            ..Healthcheck::default()
        }
    }

    #[test]
    fn spec_overrides_healthcheck_of_image_per_field() {
        let of_image = Healthcheck {
            interval: Duration::from_secs(7),
            retries: 9,
            ..check(&["CMD", "probe", "-x"])
        };
        let mut image = ImageConfig { healthcheck: Some(of_image), ..ImageConfig::default() };
        let spec = Healthcheck { timeout: Duration::from_secs(2), ..Healthcheck::default() };
        let probe = Probe::new(Some(&spec), &image).unwrap();
        assert_eq!(probe.args, ["probe", "-x"]);
        assert_eq!(probe.interval, Duration::from_secs(7));
        assert_eq!(probe.timeout, Duration::from_secs(2));
        assert_eq!((probe.start_interval, probe.retries), (START_INTERVAL_DEFAULT, 9));
        let command = check(&["CMD-SHELL", "a | b"]);
        let shell = Probe::new(Some(&command), &image).unwrap();
        assert_eq!(shell.args, ["/bin/sh", "-c", "a | b"]);
        let words = Probe::new(Some(&check(&["CMD-SHELL", "a $1", "b", "c"])), &image);
        assert_eq!(words.unwrap().args, ["/bin/sh", "-c", "a $1", "b", "c"]);
        image.shell = ["/bin/bash", "-ec"].map(str::to_owned).to_vec();
        let shell = Probe::new(Some(&command), &image).unwrap();
        assert_eq!(shell.args, ["/bin/bash", "-ec", "a | b"]);
        assert_eq!(Probe::new(Some(&check(&["NONE"])), &image), None);
        assert_eq!(Probe::new(None, &ImageConfig::default()), None);
    }

    #[test]
    fn failures_show_output_if_there_is_any() {
        for (output, expected) in [(" \n", "exit code 1"), ("no\n", "exit code 1: no")] {
            assert_eq!(with_output("exit code 1".to_owned(), output), expected);
        }
    }

    #[test]
    fn consecutive_failures_count_after_start_period() {
        let probe = Probe {
            start_period: Duration::from_secs(10),
            retries: 2,
            ..Probe::new(Some(&check(&["CMD", "x"])), &ImageConfig::default()).unwrap()
        };
        let bad = || ProbeResult::Failed("bad".into());
        let at = Duration::from_secs;
        // Each response has its time in seconds since the start of the container.
        for (responses, verdict) in [
            (vec![(1, bad()), (2, bad()), (3, bad())], HealthState::Unknown),
            (vec![(11, bad())], HealthState::Unknown),
            (vec![(11, bad()), (12, bad())], HealthState::Unhealthy("bad".into())),
            (vec![(11, bad()), (12, ProbeResult::Good)], HealthState::Healthy),
            (
                vec![(1, ProbeResult::Good), (2, bad()), (3, bad())],
                HealthState::Unhealthy("bad".into()),
            ),
            (vec![(11, bad()), (12, ProbeResult::Good), (13, bad())], HealthState::Unknown),
        ] {
            let mut history = CheckHistory::default();
            let mut last = HealthState::Unknown;
            for (seconds, response) in responses.clone() {
                last = history.add(&probe, at(seconds), response);
            }
            assert_eq!(last, verdict, "{responses:?}");
        }
    }

    #[test]
    fn slow_check_keeps_its_output() {
        let text = |output| timeout_output(Duration::from_millis(1500), output);
        assert_eq!(text(""), "Health check exceeded timeout (1.5s)");
        assert_eq!(text("a\n"), "Health check exceeded timeout (1.5s): a\n");
    }
}
