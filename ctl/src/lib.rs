//! `swarmctl`: the command-line client.
//!
//! Exit codes: 0 success, 1 daemon or cluster error, 2 usage error, 130 if waiting was interrupted
//! (the operation continues). `run` and `exec` have the exit code of the program; 125, 126 and 127
//! mean that it was not executed.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod cli;
mod commands;
// Compares a command line with that of the last release. The tests of other programs share it.
#[cfg(test)]
#[path = "../../tests/released/commands.rs"]
mod released;

use std::process::ExitCode;
use std::sync::atomic::Ordering;

use clap::{ArgMatches, FromArgMatches as _};
use ctl_client::connection::connect::finish_learning;
use ctl_client::error::Error;
use ctl_client::output;
use trace::Span;

use crate::cli::{command_line, completion, docker, effect, names};

/// Runs the command line, in the syntax of Docker if the program was invoked as `docker`.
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
    let (command, arguments) = selected_command(&matches);
    let keeps_columns = arguments.try_get_one("no_trunc").is_ok_and(|flag| flag == Some(&true));
    output::table::KEEPS_COLUMNS.store(keeps_columns, Ordering::Relaxed);
    let selection = cli.selection();
    block_on(async {
        if let Err(error) = trace::start("swarmctl") {
            output::note(format_args!("warning: this command is not traced: {error}"));
        }
        let span = Span::command(|| command.clone());
        let result = if effect::needs_quorum(&command, arguments) {
            span.run(Box::pin(cli.run_with_quorum())).await
        } else {
            span.run(Box::pin(cli.run())).await
        };
        trace::finish().await;
        match result {
            Ok(()) => Ok(()),
            Err(mut error) => {
                error.name_refused_command(&command);
                Err(Box::pin(names::with_suggestions(error, &command, &selection)).await)
            }
        }
    })
}

fn block_on<T>(command: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    // A single thread is sufficient and starts fast.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Error::Failed(format!("failed to start the runtime: {error}")))?;
    let result = runtime.block_on(command);
    runtime.block_on(finish_learning());
    // A normal shutdown would wait for a thread that may still be blocked on standard input.
    runtime.shutdown_background();
    result
}

/// The name of the command, such as `swarmctl service create`, and its arguments.
fn selected_command(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut name = "swarmctl".to_owned();
    while let Some((command, arguments)) = matches.subcommand() {
        name = format!("{name} {command}");
        matches = arguments;
    }
    (name, matches)
}
