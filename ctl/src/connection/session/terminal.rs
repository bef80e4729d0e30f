//! The user's terminal, and the signals that concern a program in a container.

use std::io;
use std::task::Poll;

use proto::containers::TerminalSize;
use rustix::stdio::stdin;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The user's terminal in raw mode: all keys reach the program. Dropping it restores the previous
/// mode.
pub(super) struct RawTerminal(Termios);

impl RawTerminal {
    pub(super) fn enter() -> io::Result<Self> {
        let original = tcgetattr(stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(original))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // This fails if the terminal was closed, and then there is nothing to restore.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// The size of the user's terminal; zero without one.
pub(crate) fn size() -> TerminalSize {
    let size = terminal_size::terminal_size();
    size.map_or_else(TerminalSize::default, |(width, height)| TerminalSize {
        rows: height.0.into(),
        columns: width.0.into(),
    })
}

/// A signal that this process has received, with its number where the program needs it.
pub(super) enum SignalEvent {
    Resized,
    /// A signal with which users end programs.
    Interrupt(i32),
    /// Another signal, such as one that reloads the configuration.
    Other(i32),
}

/// Signals that this process receives for the program.
pub(super) struct SignalListener(Vec<(SignalKind, Signal)>);

const INTERRUPTS: [SignalKind; 3] =
    [SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()];
const OTHER_SIGNALS: [SignalKind; 3] =
    [SignalKind::hangup(), SignalKind::user_defined1(), SignalKind::user_defined2()];

impl SignalListener {
    /// Installs the signal handlers. Without `handles_other_signals`, SIGHUP, SIGUSR1 and SIGUSR2
    /// keep their default effect on this process, and there is no [`SignalEvent::Other`].
    pub(super) fn new(handles_other_signals: bool) -> io::Result<Self> {
        let mut kinds = vec![SignalKind::window_change()];
        kinds.extend(INTERRUPTS);
        if handles_other_signals {
            kinds.extend(OTHER_SIGNALS);
        }
        let signals = kinds.into_iter().map(|kind| Ok((kind, signal(kind)?)));
        signals.collect::<Result<_, _>>().map(Self)
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> SignalEvent {
        let received = std::future::poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            let kind = signals
                .find_map(|(kind, signal)| signal.poll_recv(context).is_ready().then_some(*kind));
            kind.map_or(Poll::Pending, Poll::Ready)
        });
        match received.await {
            kind if INTERRUPTS.contains(&kind) => SignalEvent::Interrupt(kind.as_raw_value()),
            kind if OTHER_SIGNALS.contains(&kind) => SignalEvent::Other(kind.as_raw_value()),
            _ => SignalEvent::Resized,
        }
    }
}
