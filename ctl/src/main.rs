//! `swarmctl`: the command-line client.
//!
//! Exit codes: 0 success, 1 daemon or cluster error, 2 usage error, 130 if waiting was interrupted
//! (the operation continues). `run` and `exec` have the exit code of the program; 125, 126 and 127 mean
//! that it was not executed.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod archive_output;
mod attach;
mod backup;
mod build;
mod change_plan;
mod cli;
mod client;
mod command_line;
mod commit;
mod completion;
mod compose;
mod config;
mod connect;
mod container;
mod container_flags;
mod content;
mod context;
mod cp;
mod daemon_address;
mod debug;
mod diff;
mod docker;
mod docker_check;
mod doctor;
mod edit;
mod error;
mod events;
mod exec;
mod export;
mod filter;
mod format;
mod human;
mod image;
mod image_changes;
mod info;
mod inspect;
mod job;
mod list_flags;
mod logs;
mod manifest;
mod natural;
mod network;
mod node;
mod object;
mod output;
mod parse;
mod port_forward;
mod prune;
mod registry;
#[cfg(test)]
#[path = "../../tests/released/commands.rs"]
mod released;
mod search;
mod secret;
mod secret_input;
mod service;
mod session;
mod signing_keys;
mod ssh;
mod stack;
mod stale;
mod stats;
mod swarm;
mod system;
mod table;
mod task_list;
mod token;
mod top;
mod version;
mod volume;
mod wait;
mod wait_timeout;

use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches as _};
use trace::Span;

use crate::error::Error;

fn main() -> ExitCode {
    completion::complete();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error.print();
            ExitCode::from(error.exit_code())
        }
    }
}

fn run() -> Result<(), Error> {
    let matches = command_line::parse();
    let cli = cli::Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // A single thread is sufficient and starts fast.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Error::Failed(format!("failed to start the runtime: {error}")))?;
    let result = runtime.block_on(async {
        if let Err(error) = trace::start("swarmctl") {
            output::note(format_args!("warning: this command is not traced: {error}"));
        }
        let span = Span::command(|| name(&matches));
        let result = span.run(Box::pin(cli.run())).await;
        trace::finish().await;
        result
    });
    // A thread may still read standard input, which is no longer needed.
    runtime.shutdown_background();
    result
}

/// The command without its arguments, such as `swarmctl service create`.
fn name(mut matches: &ArgMatches) -> String {
    let mut name = "swarmctl".to_owned();
    while let Some((command, arguments)) = matches.subcommand() {
        name = format!("{name} {command}");
        matches = arguments;
    }
    name
}
