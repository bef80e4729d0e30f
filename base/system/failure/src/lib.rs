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
        let because = error.to_string();
        // Some libraries repeat the cause in their own text.
        if !text.ends_with(&because) {
            text.push_str(": ");
            text.push_str(&because);
        }
        cause = error.source();
    }
    text
}

/// Delays between attempts: doubled after each failure up to a maximum, and varied by 50 percent,
/// so that nodes that lost the same peer do not return at once.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates the delays between `min` and `max`, which are means.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, failures: 0 }
    }

    /// The delay after another failure. `random` is a random number, see [`random`].
    pub fn next_delay(&mut self, random: u32) -> Duration {
        let mean = self.min.saturating_mul(1 << self.failures.min(30));
        self.failures = self.failures.saturating_add(1);
        jittered(mean.min(self.max), random)
    }

    /// Starts again with the shortest delay, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Varies a delay by 50 percent.
#[must_use]
pub fn jittered(mean: Duration, random: u32) -> Duration {
    mean.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX))
}

/// A random number from the operating system. If it has none, delays are not varied.
#[must_use]
pub fn random() -> u32 {
    getrandom::u32().unwrap_or(u32::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Failed(&'static str, Option<Box<Failed>>);

    impl std::fmt::Display for Failed {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Failed {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|error| error as _)
        }
    }

    #[test]
    fn causes_are_listed_once() {
        let cause = |text, error| Some(Box::new(Failed(text, error)));
        let error = Failed("a", cause("b: c", cause("c", cause("d", None))));
        assert_eq!(chain(&error), "a: b: c: d");
    }

    #[test]
    fn delays_grow_to_the_maximum_and_vary() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(8));
        let means = [100, 200, 400, 800, 1600, 3200, 6400, 8000, 8000];
        for mean in means.map(Duration::from_millis) {
            let [low, high] = [0, u32::MAX].map(|random| backoff.clone().next_delay(random));
            assert_eq!((low, high), (mean / 2, mean * 3 / 2));
            backoff.next_delay(0);
        }
        backoff.reset();
        assert_eq!(backoff.next_delay(0), Duration::from_millis(50));
    }
}
