//! The clock of openraft. The module `timeouts` slows it down if the network is slow.
//!
//! The timeouts of openraft cannot change while it runs. A slower clock extends all of them by the
//! same factor. The library has no parameter for its clock, so each of its tasks has a task-local
//! one.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A lead of 100 years, which keeps each clock ahead of the real time, however slowly it runs.
/// A leader may only answer a read after a quorum has responded to requests that were sent later
/// than the read began. openraft reads the time of some requests outside of its tasks, and then
/// gets the real time. If the clock were behind it, an old request would seem to be that recent.
const HEAD_START: Duration = Duration::from_hours(100 * 365 * 24);

tokio::task_local! {
    static CLOCK: Clock;
}

/// The clock of a member. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Clock(Arc<Mutex<LastChange>>);

/// The state of the clock when its factor last changed.
#[derive(Clone, Copy, Debug)]
struct LastChange {
    real: Instant,
    on_clock: Time,
    /// Real seconds in a second of the clock, since the change.
    factor: u32,
}

impl LastChange {
    fn to_clock_time(self, real: Instant) -> Time {
        self.on_clock + real.duration_since(self.real) / self.factor
    }
}

impl Default for Clock {
    fn default() -> Self {
        let real = Instant::now();
        let on_clock = Time(real + HEAD_START);
        Self(Arc::new(Mutex::new(LastChange { real, on_clock, factor: 1 })))
    }
}

impl Clock {
    /// Number of real seconds in a second of this clock.
    pub(crate) fn factor(&self) -> u32 {
        self.0.lock().factor
    }

    pub(crate) fn set_factor(&self, factor: u32) {
        let mut last_change = self.0.lock();
        if last_change.factor != factor {
            let real = Instant::now();
            let on_clock = last_change.to_clock_time(real);
            *last_change = LastChange { real, on_clock, factor };
        }
    }

    /// Real time since `earlier`, assuming that the factor has not changed meanwhile.
    pub(crate) fn real_time_since(&self, earlier: Time) -> Duration {
        (self.now() - earlier) * self.factor()
    }

    /// Runs `work` and the tasks that it starts through openraft with this clock.
    pub(crate) fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CLOCK.scope(self.clone(), work)
    }

    /// Polls a stream of openraft with this clock, even if the reading task has none.
    pub(crate) fn scope_stream<S: Stream + Unpin>(
        &self,
        mut stream: S,
    ) -> impl Stream<Item = S::Item> + use<S> {
        let clock = self.clone();
        futures::stream::poll_fn(move |context| {
            CLOCK.sync_scope(clock.clone(), || stream.poll_next_unpin(context))
        })
    }

    fn now(&self) -> Time {
        self.0.lock().to_clock_time(Instant::now())
    }

    fn to_real_instant(&self, time: Time) -> Instant {
        let last_change = *self.0.lock();
        last_change.real + (time - last_change.on_clock) * last_change.factor
    }
}

/// A time of the task's [`Clock`], or the real time outside of openraft's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(Instant);

impl Time {
    fn to_real_instant(self) -> Instant {
        CLOCK.try_with(|clock| clock.to_real_instant(self)).unwrap_or(self.0)
    }
}

impl openraft::Instant for Time {
    fn now() -> Self {
        CLOCK.try_with(Clock::now).unwrap_or_else(|_| Self(Instant::now()))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for Time {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Time {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for Time {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for Time {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

/// Converts a duration on the task's clock to real time.
fn to_real_duration(duration: Duration) -> Duration {
    duration.saturating_mul(CLOCK.try_with(Clock::factor).unwrap_or(1))
}

/// Tokio with the task's [`Clock`].
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = Time;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match CLOCK.try_with(Clock::clone) {
            Ok(clock) => TokioRuntime::spawn(CLOCK.scope(clock, future)),
            Err(_) => TokioRuntime::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(to_real_duration(duration))
    }

    fn sleep_until(deadline: Time) -> Self::Sleep {
        tokio::time::sleep_until(deadline.to_real_instant())
    }

    fn timeout<R, F>(duration: Duration, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        tokio::time::timeout(to_real_duration(duration), future)
    }

    fn timeout_at<R, F>(deadline: Time, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        tokio::time::timeout_at(deadline.to_real_instant(), future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use openraft::Instant as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tasks_inherit_the_clock_and_its_changes() {
        let clock = Clock::default();
        let second = Duration::from_secs(1);
        // Sleeps for two seconds on the clock of the task, and returns the real seconds.
        let sleep_two_seconds = async || {
            let real = Instant::now();
            let on_clock = Time::now();
            let sleeping = async move {
                Runtime::sleep(second).await;
                Runtime::sleep_until(on_clock + second * 2).await;
            };
            Runtime::spawn(sleeping).await.unwrap();
            assert_eq!(on_clock.elapsed().as_secs(), 2);
            real.elapsed().as_secs()
        };
        let start = clock.now();
        for factor in [1, 5, 2] {
            clock.set_factor(factor);
            assert_eq!(clock.scope(sleep_two_seconds()).await, 2 * u64::from(factor));
        }
        assert_eq!((clock.now() - start).as_secs(), 3 * 2, "three sleeps, and no jump");
        assert_eq!(sleep_two_seconds().await, 2, "without a clock");
    }
}
