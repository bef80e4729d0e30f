//! Protocol between daemon and shim: one JSON value per line on the control socket.
//!
//! A connection can carry many requests. Each receives one [`Reply`], in order; the reply to
//! [`Request::Wait`] arrives when the container exits. [`Request::Spawn`] and [`Request::Attach`]
//! receive a second reply when the program exits. If the connection closes without a reply, the
//! shim has exited. The shim also sends one reply without a request, after the container was
//! created or has failed, to the socket on its standard input.
//!
//! A container keeps its shim through any number of upgrades and rollbacks, so this protocol and the
//! shim's files only gain requests and fields. Unknown fields are ignored, and an unknown request
//! fails with [`UNKNOWN_REQUEST`] and no other effect. [`PROTOCOL`] increases with every new request.
//!
//! A run of a container, where `>` is a request and `<` a reply:
//!
//! ```text
//! < {"reply":"state","phase":"created","pid":4711}    on the shim's standard input
//! > {"op":"start"}
//! < {"reply":"done"}                                  after the program was executed
//! > {"op":"stop","signal":15,"grace_ms":10000}
//! > {"op":"wait"}
//! < {"reply":"done"}                                  the signal was sent
//! < {"reply":"exited","status":{"code":0,...}}
//! ```

use serde::{Deserialize, Serialize};

use crate::error::RuntimeError;
use crate::spec::ExecSpec;
use crate::state::ExitStatus;

/// Version of this protocol.
pub const PROTOCOL: u32 = 4;

/// The subject of the error with which a shim refuses a request that it does not know.
pub const UNKNOWN_REQUEST: &str = "request";

/// Longest request in bytes, which limits the memory that a connection takes in the shim.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Longest reply in bytes, which contains at most one error.
pub const REPLY_BYTES_MAX: usize = 64 << 10;

/// Maximum number of concurrent [`Request::Exec`] in a container.
pub const EXECS_MAX: usize = 8;

/// Maximum number of programs in a container that were started with [`Request::Spawn`].
pub const SPAWNED_MAX: usize = 256;

/// Maximum number of clients that are attached to a container.
pub const ATTACHED_MAX: usize = 64;

/// Maximum output of [`Request::Exec`] in bytes, as for Docker's health checks.
pub const EXEC_OUTPUT_BYTES_MAX: usize = 4096;

/// Requests of the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "op")]
pub enum Request {
    /// Start the program of the created container. Answered after `execve` has succeeded.
    Start,
    /// Send a signal to the init process.
    Signal { signal: i32 },
    /// Send a signal, and SIGKILL after the grace period. Answered immediately; a later stop can
    /// only shorten the remaining time.
    Stop {
        signal: i32,
        /// Milliseconds until SIGKILL.
        grace_ms: u64,
    },
    /// Execute a program with the container's user, environment and limits, and collect its output,
    /// as for a health check. Answered with [`Reply::Executed`] after it has exited.
    Exec {
        args: Vec<String>,
        /// Milliseconds until it is killed.
        timeout_ms: u64,
    },
    /// Execute a program in the container. The descriptors that come with this request become its
    /// standard output, standard error and, if it has input, standard input. With a terminal, the
    /// only descriptor is a socket, to which the master side of the terminal is sent. Without any
    /// descriptors, the output is discarded.
    ///
    /// Answered with [`Reply::Done`] after `execve` has succeeded, and with [`Reply::Executed`]
    /// after it has exited. The program ends with the connection.
    Spawn { program: ExecSpec },
    /// Send a signal to the process group of the program that this connection has spawned.
    SignalSpawned { signal: i32 },
    /// Let the spawned program continue without this connection. If it has a terminal, the master
    /// side comes with this request, so that the shim keeps the terminal open.
    Detach,
    /// Copy the output of the container's own program to the pipes that come with this request, for
    /// standard output and standard error. The third descriptor is a socket. It receives the
    /// terminal of the program, or its standard input if that is open and `has_input` is set.
    ///
    /// Answered with [`Reply::Attached`], and later with [`Reply::Exited`]. If a client attaches
    /// before the start, the program waits for it to read the output, and its input ends with the
    /// client's, unless the spec sets `stdin_once`. The program never waits for a client that
    /// attaches later, which receives [`Reply::Disconnected`] if one of its pipes is full.
    Attach { has_input: bool },
    /// Return the current state.
    State,
    /// Kill the container at this time of `CLOCK_BOOTTIME`; `None` means never. Without `may_extend`,
    /// an earlier time stays.
    Lease { until_ms: Option<u64>, may_extend: bool },
    /// Wait for the exit.
    Wait,
    /// A request of a newer daemon.
    #[serde(other)]
    Unknown,
}

/// Replies of the shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "reply")]
pub enum Reply {
    State {
        phase: Phase,
        /// PID of the init process on the host.
        pid: i32,
    },
    /// The request has succeeded.
    Done {
        /// PID of a spawned program on the host.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pid: Option<i32>,
    },
    /// The container has exited.
    Exited { status: ExitStatus },
    /// The program of [`Request::Exec`] or [`Request::Spawn`] has exited.
    Executed {
        /// Exit code; 128 + signal number after a signal.
        code: i32,
        /// The first [`EXEC_OUTPUT_BYTES_MAX`] bytes of the output that the shim has read itself.
        output: String,
        /// Whether it was killed after the timeout.
        timed_out: bool,
    },
    /// The client receives all output from now on.
    Attached {
        /// Nanoseconds since the epoch. The log contains all complete lines before this time.
        at_ns: u64,
    },
    /// An attached client reads too slowly, and receives no further output.
    Disconnected,
    /// The request failed with the error `fault`.
    Failed { fault: RuntimeError },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Created; the program was not executed yet.
    Created,
    Running,
    Exited,
}

pub(crate) fn encode_line<T: Serialize>(value: &T) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("these types are always valid JSON");
    line.push(b'\n');
    line
}
