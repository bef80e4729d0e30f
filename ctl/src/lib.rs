//! `swarmctl`: the command-line client.
//!
//! Exit codes: 0 success, 1 daemon or cluster error, 2 usage error, 130 if waiting was interrupted
//! (the operation continues). `run` and `exec` have the exit code of the program; 125, 126 and 127
//! mean that it was not executed.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod cli;
mod commands;
mod connection;
mod error;
mod flags;
mod fleet;
mod home;
mod output;
// Compares a command line with that of the last release. The tests of other programs share it.
#[cfg(test)]
#[path = "../../tests/released/commands.rs"]
mod released;

use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches as _};
use trace::Span;

use crate::cli::{command_line, completion, docker};
use crate::error::Error;

/// Runs the command line, in the syntax of Docker if the program was invoked as `docker`.
#[must_use]
pub fn main() -> ExitCode {
    // If a shell has called the program for tab completion, this responds and exits.
    completion::complete();
    let result =
        if docker::is_called_as_docker() { block_on(docker::run()) } else { run_swarmctl() };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error.print();
            ExitCode::from(error.exit_code())
        }
    }
}

fn run_swarmctl() -> Result<(), Error> {
    let matches = command_line::parse();
    let cli = cli::Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    block_on(async {
        if let Err(error) = trace::start("swarmctl") {
            output::note(format_args!("warning: this command is not traced: {error}"));
        }
        let span = Span::command(|| command_name(&matches));
        let result = span.run(Box::pin(cli.run())).await;
        trace::finish().await;
        result
    })
}

fn block_on(command: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    // A single thread is sufficient and starts fast.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Error::Failed(format!("failed to start the runtime: {error}")))?;
    let result = runtime.block_on(command);
    // A normal shutdown would wait for a thread that may still be blocked on standard input.
    runtime.shutdown_background();
    result
}

/// The command without its arguments, such as `swarmctl service create`.
fn command_name(mut matches: &ArgMatches) -> String {
    let mut name = "swarmctl".to_owned();
    while let Some((command, arguments)) = matches.subcommand() {
        name = format!("{name} {command}");
        matches = arguments;
    }
    name
}
