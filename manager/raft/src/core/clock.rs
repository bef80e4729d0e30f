//! The clock of openraft, which runs slower on slow networks.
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

/// Keeps each clock ahead of the real time, however slowly it runs. Outside of its tasks, openraft
/// stamps requests with the real time. If such a stamp lay in the future of the clock, the response
/// could wrongly confirm the leadership for a read that began later.
const HEAD_START: Duration = Duration::from_hours(100 * 365 * 24);

tokio::task_local! {
    static CLOCK: Clock;
}

/// The clock of a member. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Clock(Arc<Mutex<Setting>>);

/// The clock at its last change.
#[derive(Clone, Copy, Debug)]
struct Setting {
    /// Real time of the change.
    at: Instant,
    /// Time that the clock showed then.
    shown: Time,
    /// Real seconds in a second of the clock, since the change.
    factor: u32,
}

impl Setting {
    fn shown_at(self, now: Instant) -> Time {
        self.shown + now.duration_since(self.at) / self.factor
    }
}

impl Default for Clock {
    fn default() -> Self {
        let at = Instant::now();
        Self(Arc::new(Mutex::new(Setting { at, shown: Time(at + HEAD_START), factor: 1 })))
    }
}

impl Clock {
    /// Number of real seconds in a second of this clock.
    pub(crate) fn factor(&self) -> u32 {
        self.0.lock().factor
    }

    pub(crate) fn set_factor(&self, factor: u32) {
        let mut setting = self.0.lock();
        if setting.factor != factor {
            let at = Instant::now();
            let shown = setting.shown_at(at);
            *setting = Setting { at, shown, factor };
        }
    }

    /// Real time since `earlier`, assuming that the factor has not changed meanwhile.
    pub(crate) fn since(&self, earlier: Time) -> Duration {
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
        self.0.lock().shown_at(Instant::now())
    }

    fn to_real_instant(&self, time: Time) -> Instant {
        let setting = *self.0.lock();
        setting.at + (time - setting.shown) * setting.factor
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
        let now = CLOCK.try_with(Clock::now);
        now.unwrap_or_else(|_| Self(Instant::now()))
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
        // Returns the seconds that have passed in real time and on the clock of the task.
        let sleep_two_seconds = async || {
            let real = Instant::now();
            let shown = Time::now();
            let sleeping = async move {
                Runtime::sleep(second).await;
                Runtime::sleep_until(shown + second * 2).await;
            };
            Runtime::spawn(sleeping).await.unwrap();
            (real.elapsed().as_secs(), shown.elapsed().as_secs())
        };
        let start = clock.now();
        for factor in [1, 5, 2] {
            clock.set_factor(factor);
            assert_eq!(clock.scope(sleep_two_seconds()).await, (2 * u64::from(factor), 2));
        }
        assert_eq!((clock.now() - start).as_secs(), 6, "the clock never jumps");
        assert_eq!(sleep_two_seconds().await, (2, 2), "without a clock");
    }
}
