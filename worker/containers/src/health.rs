//! Health checks of containers.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::time::Duration;

use docker_wire::health::{HealthResult, HealthStatus};
use image::ImageConfig;
use runtime::Container;
use tokio::time::{Instant, Sleep, sleep};
use types::container_spec::Healthcheck;
use types::stack::Rules;
use types::{Timestamp, program_output};

use crate::health_log::HealthLog;
use crate::problem::Problem;

// Docker's defaults. The start interval applies during the start period.
const INTERVAL_DEFAULT: Duration = Duration::from_secs(30);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const START_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const RETRIES_DEFAULT: u32 = 3;

/// The shortest pause between two [`EarlyChecks`].
const EARLY_PAUSE_MIN: Duration = Duration::from_millis(100);

/// Docker's exit code for a check that timed out or could not be executed.
const UNFINISHED_EXIT_CODE: i32 = -1;

/// A container to check, and the receivers of the results.
#[derive(Clone, Copy)]
pub(crate) struct CheckTarget<'a> {
    pub(crate) container: &'a Container,
    pub(crate) log: &'a HealthLog,
    /// Shows a failing check to users, next to the state of the task.
    pub(crate) problem: &'a Problem,
    /// Whether the checks continue after the container has become unhealthy.
    pub(crate) may_be_unhealthy: bool,
}

/// The settings of a health check with defaults applied. It runs the individual checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    args: Vec<String>,
    interval: Duration,
    timeout: Duration,
    start_period: Duration,
    start_interval: Duration,
    retries: u32,
    /// Whether the spec or the image says how often to check a starting container.
    has_start_interval: bool,
}

/// The check of the spec, with the values of the image's check for the fields that it does not set.
pub(crate) fn merge_checks(spec: Option<&Healthcheck>, image: &ImageConfig) -> Option<Healthcheck> {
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
        let check = merge_checks(spec, image)?;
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
            has_start_interval: !check.start_interval.is_zero(),
        })
    }

    /// Whether a container that needs this long to become healthy is not stopped before.
    pub(crate) fn waits_for(&self, time: Duration) -> bool {
        time <= self.start_period.saturating_add(self.interval.saturating_mul(self.retries))
    }

    /// Extends a shorter start period to `period`, without making the checks rarer.
    pub(crate) fn with_start_period_min(self, period: Duration) -> Self {
        if period <= self.start_period {
            return self;
        }
        Self {
            start_period: period,
            start_interval: self.start_interval.min(self.interval),
            ..self
        }
    }

    /// Whether a container under these rules gets [`EarlyChecks`].
    pub(crate) fn checks_early(&self, rules: Rules) -> bool {
        rules.probes_once_listening() && !self.has_start_interval
    }

    /// Waits until the container is healthy. Returns the reason if it must stop. The end of
    /// `early_start` begins the [`EarlyChecks`]. If one of them has passed, the result is the time
    /// until the first regular check, and otherwise zero.
    pub(crate) async fn until_healthy(
        &self,
        target: CheckTarget<'_>,
        early_start: impl Future<Output = ()>,
    ) -> Result<Duration, String> {
        let mut history = CheckHistory::start_now();
        let mut early = EarlyChecks { start: pin!(early_start), started: None };
        loop {
            let mut regular = pin!(sleep(self.next_delay(&history)));
            while early.is_due_before(regular.as_mut()).await {
                if self.run_unless_held(target).await == Some(CheckResult::Passed) {
                    self.record(CheckResult::Passed, &mut history, target);
                    return Ok(self.interval);
                }
            }
            match self.check(&mut history, target).await {
                Verdict::Healthy => return Ok(Duration::ZERO),
                Verdict::Unhealthy(why) if !target.may_be_unhealthy => return Err(why),
                Verdict::Unhealthy(_) | Verdict::Unchanged => {}
            }
        }
    }

    /// Waits until a healthy container becomes unhealthy and must stop, and returns the reason.
    ///
    /// `watched_for` is the result of [`Self::until_healthy`]. An update watches the task for that
    /// time, so the first check comes a little sooner, and its failure still reaches the update.
    pub(crate) async fn until_unhealthy(
        &self,
        target: CheckTarget<'_>,
        watched_for: Duration,
    ) -> String {
        let mut history = CheckHistory { was_healthy: true, ..CheckHistory::start_now() };
        if !target.problem.is_unhealthy() {
            target.log.mark_healthy();
        }
        let mut delay = self.next_delay(&history).saturating_sub(watched_for / 5);
        loop {
            sleep(delay).await;
            if let Verdict::Unhealthy(why) = self.check(&mut history, target).await
                && !target.may_be_unhealthy
            {
                return why;
            }
            delay = self.next_delay(&history);
        }
    }

    /// Checks forever and only logs the results, for a container that may stay unhealthy.
    pub(crate) async fn watch(&self, target: CheckTarget<'_>) -> Infallible {
        let mut history = CheckHistory::start_now();
        loop {
            sleep(self.next_delay(&history)).await;
            self.check(&mut history, target).await;
        }
    }

    async fn check(&self, history: &mut CheckHistory, target: CheckTarget<'_>) -> Verdict {
        let result = self.run_unless_held(target).await;
        result.map_or(Verdict::Unchanged, |result| self.record(result, history, target))
    }

    /// A held container is paused by the daemon, such as for a volume export, and cannot respond. A
    /// check that a pause has interrupted has less time, so its failure is no result either.
    async fn run_unless_held(&self, target: CheckTarget<'_>) -> Option<CheckResult> {
        if target.container.is_held() {
            return None;
        }
        let start = std::time::Instant::now();
        let result = self.run(target).await;
        let was_held = target.container.is_held() || target.container.was_held_since(start);
        (result == CheckResult::Passed || !was_held).then_some(result)
    }

    /// Counts a result, and shows its effect to users.
    fn record(
        &self,
        result: CheckResult,
        history: &mut CheckHistory,
        target: CheckTarget<'_>,
    ) -> Verdict {
        let problem = match &result {
            CheckResult::Passed => None,
            CheckResult::Failed(why) => Some(format!("health check failed: {why}")),
        };
        let verdict = history.add(self, history.started.elapsed(), result);
        if let Some(text) = problem {
            if target.may_be_unhealthy && matches!(verdict, Verdict::Unhealthy(_)) {
                target.problem.set_unhealthy(true, text.clone());
            }
            target.problem.set(text);
        } else {
            target.problem.set_unhealthy(false, String::new());
            target.problem.clear();
        }
        let new_status = match &verdict {
            Verdict::Healthy => Some(HealthStatus::Healthy),
            Verdict::Unhealthy(_) => Some(HealthStatus::Unhealthy),
            Verdict::Unchanged => None,
        };
        target.log.update(new_status, history.failures_in_row);
        verdict
    }

    fn next_delay(&self, history: &CheckHistory) -> Duration {
        if history.is_in_start_period(self, history.started.elapsed()) {
            self.start_interval
        } else {
            self.interval
        }
    }

    /// Runs the check once, and logs its result.
    async fn run(&self, target: CheckTarget<'_>) -> CheckResult {
        let start = Timestamp::now();
        let (result, exit_code, output) =
            match target.container.exec(&self.args, self.timeout).await {
                Ok(exit) if exit.timed_out => {
                    let reason = format!("no response within {:?}", self.timeout);
                    let output = timeout_output(self.timeout, &exit.output);
                    (CheckResult::Failed(reason), UNFINISHED_EXIT_CODE, output)
                }
                Ok(exit) if exit.code == 0 => (CheckResult::Passed, exit.code, exit.output),
                Ok(exit) => {
                    let reason = program_output::failure(exit.code, &exit.output);
                    (CheckResult::Failed(reason), exit.code, exit.output)
                }
                Err(error) => {
                    let reason = error.to_string();
                    (CheckResult::Failed(reason.clone()), UNFINISHED_EXIT_CODE, reason)
                }
            };
        target.log.push_result(HealthResult { start, end: Timestamp::now(), exit_code, output });
        result
    }
}

/// The times of additional checks, which notice a healthy container before its interval has passed.
/// Their failures never count.
///
/// The first is due at the end of `start`. The pause before each further one is half of the time
/// since then, so a slow program gets few of them, and none once the pause exceeds the interval.
struct EarlyChecks<'a, F> {
    start: Pin<&'a mut F>,
    started: Option<Instant>,
}

impl<F: Future<Output = ()>> EarlyChecks<'_, F> {
    /// Waits for the next early check or for the `regular` one, whichever is due first.
    async fn is_due_before(&mut self, regular: Pin<&mut Sleep>) -> bool {
        tokio::select! {
            biased;
            () = regular => false,
            () = self.next() => true,
        }
    }

    async fn next(&mut self) {
        if let Some(started) = self.started {
            sleep(EARLY_PAUSE_MIN.max(started.elapsed() / 2)).await;
        } else {
            self.start.as_mut().await;
            self.started = Some(Instant::now());
        }
    }
}

/// Docker's text for a check that was too slow.
fn timeout_output(timeout: Duration, output: &str) -> String {
    let separator = if output.is_empty() { "" } else { ": " };
    format!("Health check exceeded timeout ({timeout:?}){separator}{output}")
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CheckResult {
    Passed,
    Failed(String),
}

/// The effect of a check on the status of the container.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Unchanged,
    Healthy,
    Unhealthy(String),
}

#[derive(Debug)]
struct CheckHistory {
    started: Instant,
    was_healthy: bool,
    failures_in_row: u32,
}

impl CheckHistory {
    fn start_now() -> Self {
        Self { started: Instant::now(), was_healthy: false, failures_in_row: 0 }
    }

    /// The start period, in which failures do not count, ends early with the first success.
    fn is_in_start_period(&self, probe: &Probe, since_start: Duration) -> bool {
        !self.was_healthy && since_start < probe.start_period
    }

    fn add(&mut self, probe: &Probe, since_start: Duration, result: CheckResult) -> Verdict {
        match result {
            CheckResult::Passed => {
                self.was_healthy = true;
                self.failures_in_row = 0;
                Verdict::Healthy
            }
            CheckResult::Failed(_) if self.is_in_start_period(probe, since_start) => {
                Verdict::Unchanged
            }
            CheckResult::Failed(why) => {
                self.failures_in_row += 1;
                if self.failures_in_row >= probe.retries {
                    Verdict::Unhealthy(why)
                } else {
                    Verdict::Unchanged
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
            assert_eq!(program_output::failure(1, output), expected);
        }
    }

    #[test]
    fn consecutive_failures_count_after_start_period() {
        let probe = Probe {
            start_period: Duration::from_secs(10),
            retries: 2,
            ..Probe::new(Some(&check(&["CMD", "x"])), &ImageConfig::default()).unwrap()
        };
        let failed = || CheckResult::Failed("bad".into());
        // Each result has its time in seconds since the start of the container.
        for (results, verdict) in [
            (vec![(1, failed()), (2, failed()), (3, failed())], Verdict::Unchanged),
            (vec![(11, failed())], Verdict::Unchanged),
            (vec![(11, failed()), (12, failed())], Verdict::Unhealthy("bad".into())),
            (vec![(11, failed()), (12, CheckResult::Passed)], Verdict::Healthy),
            (
                vec![(1, CheckResult::Passed), (2, failed()), (3, failed())],
                Verdict::Unhealthy("bad".into()),
            ),
            (vec![(11, failed()), (12, CheckResult::Passed), (13, failed())], Verdict::Unchanged),
        ] {
            let mut history = CheckHistory::start_now();
            let mut last = Verdict::Unchanged;
            for (seconds, result) in results.clone() {
                last = history.add(&probe, Duration::from_secs(seconds), result);
            }
            assert_eq!(last, verdict, "{results:?}");
        }
    }

    #[test]
    fn only_composes_rules_check_early_and_a_start_interval_decides() {
        let probe = |start_interval| {
            let spec = Healthcheck { start_interval, ..check(&["CMD", "x"]) };
            let probe = Probe::new(Some(&spec), &ImageConfig::default()).unwrap();
            probe.with_start_period_min(Duration::from_secs(900))
        };
        assert!(probe(Duration::ZERO).checks_early(Rules::Compose));
        assert!(!probe(Duration::ZERO).checks_early(Rules::Docker));
        assert!(!probe(START_INTERVAL_DEFAULT).checks_early(Rules::Compose));
    }

    #[tokio::test(start_paused = true)]
    async fn early_checks_become_rarer_and_move_no_regular_check() {
        let begin = Instant::now();
        let start = pin!(sleep(Duration::from_millis(2500)));
        let mut early = EarlyChecks { start, started: None };
        let mut early_ms = vec![];
        for number in 1..=10 {
            let mut regular = pin!(sleep(Duration::from_secs(2)));
            while early.is_due_before(regular.as_mut()).await {
                early_ms.push(begin.elapsed().as_millis());
            }
            assert_eq!(begin.elapsed().as_secs(), 2 * number);
        }
        assert_eq!(early_ms, [2500, 2600, 2700, 2800, 2950, 3175, 3513, 4750, 5875, 7750]);
    }

    #[test]
    fn slow_check_keeps_its_output() {
        let text = |output| timeout_output(Duration::from_millis(1500), output);
        assert_eq!(text(""), "Health check exceeded timeout (1.5s)");
        assert_eq!(text("a\n"), "Health check exceeded timeout (1.5s): a\n");
    }

    #[test]
    fn start_period_is_only_extended() {
        let seconds = Duration::from_secs;
        let spec =
            Healthcheck { interval: seconds(2), start_period: seconds(60), ..check(&["CMD", "x"]) };
        let probe = Probe::new(Some(&spec), &ImageConfig::default()).unwrap();
        assert_eq!(probe.clone().with_start_period_min(Duration::ZERO), probe);
        let patient = probe.with_start_period_min(seconds(900));
        assert_eq!((patient.start_period, patient.start_interval), (seconds(900), seconds(2)));
    }
}
