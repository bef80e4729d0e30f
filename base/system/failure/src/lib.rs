//! Handling of failures: errors as text, and delays before the next attempt.

use std::error::Error;
use std::time::Duration;

/// Formats an error with its causes on one line, without repeating a cause that the text already
/// ends with.
#[must_use]
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let cause_text = error.to_string();
        // Some libraries repeat the cause in their own text.
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        cause = error.source();
    }
    text
}

/// Exponential backoff: the delay doubles after each failure up to a maximum. A jitter of 50
/// percent keeps nodes that lost the same peer from retrying at the same time.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff from `min` to `max`. Both are the delays before jitter is applied.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, failures: 0 }
    }

    /// The delay after another failure. `random` is a random number, see [`random`].
    pub fn next_delay(&mut self, random: u32) -> Duration {
        // The exponent is limited so that the shift cannot overflow.
        let mean = self.min.saturating_mul(1 << self.failures.min(30));
        self.failures = self.failures.saturating_add(1);
        jittered(mean.min(self.max), random)
    }

    /// Starts again with the shortest delay, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Adds jitter: scales `mean` from 0.5 for a `random` of 0 to 1.5 for `u32::MAX`.
#[must_use]
pub fn jittered(mean: Duration, random: u32) -> Duration {
    mean.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX))
}

/// A random number from the operating system. If that fails, the midpoint, which adds no jitter.
#[must_use]
pub fn random() -> u32 {
    getrandom::u32().unwrap_or(u32::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Failed {
        text: &'static str,
        cause: Option<Box<Failed>>,
    }

    impl std::fmt::Display for Failed {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.text)
        }
    }

    impl Error for Failed {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.cause.as_deref().map(|error| error as _)
        }
    }

    #[test]
    fn causes_are_listed_once() {
        let cause = |text, cause| Some(Box::new(Failed { text, cause }));
        let error = Failed { text: "a", cause: cause("b: c", cause("c", cause("d", None))) };
        assert_eq!(chain(&error), "a: b: c: d");
    }

    #[test]
    fn delays_grow_to_the_maximum_and_vary() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(8));
        let means = [100, 200, 400, 800, 1600, 3200, 6400, 8000, 8000];
        for mean in means.map(Duration::from_millis) {
            let [low, high] = [0, u32::MAX].map(|random| backoff.clone().next_delay(random));
            assert_eq!((low, high), (mean / 2, mean * 3 / 2));
            backoff.next_delay(0); // Counts the failure, which the clones above did not.
        }
        backoff.reset();
        assert_eq!(backoff.next_delay(0), Duration::from_millis(50), "half of the minimum");
    }
}
