//! The user's terminal, and the signals that concern a program in a container.

use std::io;
use std::task::Poll;

use proto::containers::TerminalSize;
use rustix::stdio::stdin;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

const INTERRUPTS: [SignalKind; 3] =
    [SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()];
const OTHER_SIGNALS: [SignalKind; 3] =
    [SignalKind::hangup(), SignalKind::user_defined1(), SignalKind::user_defined2()];

/// A change of the user's terminal, which lasts until this is dropped.
pub(crate) struct TerminalMode(Termios);

impl TerminalMode {
    /// Enters raw mode, in which all keys reach the program.
    pub(super) fn raw() -> io::Result<Self> {
        Self::enter(OptionalActions::Now, Termios::make_raw)
    }

    pub(crate) fn enter(when: OptionalActions, change: fn(&mut Termios)) -> io::Result<Self> {
        let original = tcgetattr(stdin())?;
        let mut changed = original.clone();
        change(&mut changed);
        tcsetattr(stdin(), when, &changed)?;
        Ok(Self(original))
    }
}

impl Drop for TerminalMode {
    fn drop(&mut self) {
        // This fails if the terminal was closed, and then there is nothing to restore.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// The size of the user's terminal; zero without one.
pub fn size() -> TerminalSize {
    let size = terminal_size::terminal_size();
    size.map_or_else(TerminalSize::default, |(width, height)| TerminalSize {
        rows: height.0.into(),
        columns: width.0.into(),
    })
}

/// A signal that this process has received. Its number is forwarded to the container's program.
pub(super) enum SignalEvent {
    Resized,
    /// A signal with which users end programs.
    Interrupt(i32),
    /// Another signal, such as one that reloads the configuration.
    Other(i32),
}

pub(super) struct SignalListener {
    signals: Vec<(SignalKind, Signal)>,
}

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
        Ok(Self { signals: signals.collect::<io::Result<_>>()? })
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> SignalEvent {
        let received = std::future::poll_fn(|context| {
            for (kind, signal) in &mut self.signals {
                if signal.poll_recv(context).is_ready() {
                    return Poll::Ready(*kind);
                }
            }
            Poll::Pending
        });
        match received.await {
            kind if INTERRUPTS.contains(&kind) => SignalEvent::Interrupt(kind.as_raw_value()),
            kind if OTHER_SIGNALS.contains(&kind) => SignalEvent::Other(kind.as_raw_value()),
            _ => SignalEvent::Resized,
        }
    }
}
