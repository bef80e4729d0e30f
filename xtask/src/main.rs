//! The commands for development: `cargo xtask COMMAND`.

use std::process::ExitCode;

use anyhow::{Result, bail};

mod architecture;
mod bans;
mod bench;
mod build;
mod chaos;
mod check;
mod circles;
mod cross;
mod debt;
mod demo;
mod dist;
mod docs;
mod features;
mod fuzz;
mod guarantees;
mod incremental;
mod lints;
mod macos;
mod manual;
mod packages;
mod record;
mod recording;
mod released;
mod selection;
mod story;
mod style;
#[cfg(test)]
mod temp_dir;
mod test;
mod tidy;
mod versions;
mod vm;
mod wording;

const USAGE: &str = "\
Usage: cargo xtask COMMAND

  demo            Run a five-node swarm on this machine and remove it
                    --image FILE   Run this image archive instead of the example service
                    --keep         Leave the swarm running and print how to use it
                    --shell        Open a shell in the playground of the tutorial instead
                    --check-page FILE, --write-page FILE
                                   Run the commands of a guide there, and compare or write
                                   their output
  test            Run the checks and all but the slow tests, as CI does
                    --quick        Only the rules, unit tests and simulations. Needs no root, and
                                   downloads only crates
                    --all          Add the virtual machines, the tests named slow:: and more
                                   repetitions
                    NAME...        Only run the tests whose names contain NAME
                    -p PACKAGE     Only run the tests of this package
  chaos           Run an application and an operator under overlapping faults, and check the history
                    --seed N       Seed of the schedule [default: a new one]
                    --minutes N    Duration of the schedule [default: 10]
                    --nodes N      Number of nodes, three of which start as managers [default: 5]
                    --faults LIST  Only these faults, such as power-loss,partition, or none. With
                                   failover, a database with a backup loses its node for minutes.
                                   With postgres-cluster, that example gets the faults,
                                   and with postgres-log a single PostgreSQL.
                    --steps LIST   Only these steps of the schedule, such as 0-4,7
                    --shrink       After a failure, drop steps while it still fails
                    --check DIR    Only check the history of an earlier run again
                    --days N       Instead, let N days pass on three small machines, with one
                                   deployment a day. Also takes --seed and --faults
                    --managers N   With --days: 1 or 3 [default: 3]
  story           Follow the guides in any order with one application, and check the promises to users
                    --seed N       Seed of the order [default: a new one]
                    --minutes N    Duration [default: until all pairs of a setting and a step are tried]
                    --steps LIST   Only these steps, such as release,maintenance,rollback
                    --shrink       After a failure, drop steps while it still fails
  vm              Run the tests of real kernels and hosts on three virtual machines, for Debian 12,
                  11 and 13, and the README's cluster on six kinds of hosts
                    NAME...        Only run the tests whose names contain NAME
                    cgroups        Only run the tests that need a controller of cgroups, and
                                   `bench tasks`, on Debian 13. Also takes names, and the
                                   programs in SWARM_BIN_DIR
                    fleet          Only add, upgrade, reboot and remove machines from a client
                    HOST...        Only run on these hosts: host_ufw, host_firewalld, host_docker,
                                   host_linux_5_10, host_lxc, host_arm, or host for all.
                                   host_ufw_tutorial only runs the tutorial's application.
                                   SWARM_ARM_ARCHIVE=FILE saves the build for Arm
                    --optimized    Give the hosts and the fleet the programs of a release
                    --release=R    Only on this release: bookworm, bullseye or trixie
                    --basic        Only run the tests that `test --all` runs
                    --keep         Leave the machines running and print how to use them
  check           Run rustfmt, clippy, the project's own rules and cargo-deny; change nothing.
                  Also type-check for ARM if the compiler of `dist aarch64` is installed
  rules           The same without clippy, in seconds
  audit           Check the licenses and security advisories of dependencies; installs cargo-deny
  fix             Format the code, apply clippy's suggestions, generate code from .proto files
  docs            Build the manual as a site in target/manual, and check its links. Builds the
                  programs, whose help becomes the reference of commands. Installs mdBook in target
                  unless it is on the PATH
  dist            Build the programs for a release and pack them in target/dist, beside a swarmctl
                  that installs them
                    x86_64 aarch64 Build for one or both of these architectures [default: that of
                                   this machine]. For the other one, rustup adds its target
                    --archive      Only the archive, without packages and debug information
                    --quick        Only the archive, with unoptimized programs like those of the demo
                    --output=DIR   Write to this directory, and replace its files of those architectures
  release         Write target/release-site, which a web server or release page can offer: the files
                  of `dist` for x86-64 and ARM, the manual, signed checksums and the installer.
                  Needs a work tree without changes, and a dated section in the changelog
                    --url URL      Address at which the files will be available (required)
                    --key FILE     Private key for the signature [default: ~/.config/swarm/release.key,
                                   which the first release creates]
  bench           Measure speed and memory
                    NAME...        Run these measurements instead of the main ones
                    --all          Run all measurements
                    --peer         Measure Docker Swarm in the same run
                    --rounds=N     Repeat each measurement, alternating with Docker's
  record          Run the scenarios of tests/conformance on Docker's engine and keep its answers
                    FILE...        Only record these files of scenarios
                    --proxies      Ask nginx and Traefik instead; also before --explore
                    --compare [S]  Compare swarmd with the recordings, or those whose FILE/NAME
                                   starts with S
                    --explore      Compare both engines with random options and calls
                    --seed=N       First seed of --explore [default: 1]
                    --seconds=N    Duration of --explore [default: 60]
  recording       Render the demo as docs/demo.svg, and take the pictures of the dashboard
  fuzz            Run the fuzz targets with libFuzzer; needs cargo-fuzz
                    TARGET         Only run this target
                    --seconds N    Time per target [default: 60]";

fn main() -> ExitCode {
    let owned_args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = owned_args.iter().map(String::as_str).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[&str]) -> Result<()> {
    match args {
        [] | ["help" | "--help" | "-h"] | [_, "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        ["check"] => check::check(),
        ["rules"] => check::rules(),
        ["audit"] => check::audit(),
        ["fix"] => check::fix(),
        ["test", "--quick"] => test::run_quick(),
        ["test", options @ ..] => test::run(options),
        ["chaos", options @ ..] => chaos::run(options),
        ["story", options @ ..] => story::run(options),
        ["demo", options @ ..] => demo::run(options),
        ["record", options @ ..] => record::run(options),
        ["docs"] => docs::run(),
        ["recording"] => recording::run(),
        ["fuzz", options @ ..] => fuzz::run(options),
        ["bench", options @ ..] => bench::run(options),
        ["vm", options @ ..] => vm::run(options),
        ["dist", options @ ..] => dist::run(options),
        ["release", options @ ..] => dist::site::run(options),
        _ => bail!("unknown command {args:?}\n\n{USAGE}"),
    }
}
