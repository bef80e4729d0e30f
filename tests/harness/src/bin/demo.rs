//! The program behind `cargo xtask demo`: runs a five-node swarm and prints each step.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use swarm_harness::demo::{Demo, Reporter};
use swarm_harness::pages::{Mode, run_page};
use swarm_harness::playground::{Playground, check_packages};
use swarm_harness::programs::BIN_DIR_VAR;
use swarm_harness::{Lab, LabOptions, Programs};

const USAGE: &str = "Run a five-node swarm in network namespaces, as root

Usage: demo [OPTIONS]

Options:
      --image FILE  Run this image archive instead of the example service
      --keep        Leave the swarm running
      --shell       Open a shell in the playground of the tutorial instead";

const WELCOME: &str = "
This is the laptop of the playground. swarm is installed on machine-1 to machine-5, which you reach
with ssh. The command `playground` switches them off and on. `exit` removes everything.
";

/// Prints each step with the time since the start.
struct Printer {
    start: Instant,
}

impl Reporter for Printer {
    fn report(&mut self, text: &str) {
        println!("\n[{:5.1} s] {text}", self.start.elapsed().as_secs_f64());
    }

    fn show(&mut self, command: &str, output: &str) {
        println!("    $ {command}");
        for line in output.lines() {
            println!("    {line}");
        }
    }
}

fn main() -> Result<()> {
    let mut keep = false;
    let mut image = None;
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--help" | "-h" => {
                println!("{USAGE}");
                return Ok(());
            }
            "--keep" => keep = true,
            "--shell" => return open_shell(),
            // The usage omits the options that only `cargo xtask` passes.
            "--screenshots" | "--check-page" | "--write-page" => {
                let path =
                    PathBuf::from(args.next().with_context(|| format!("{arg} needs a path"))?);
                let mut playground = start_playground()?;
                return match arg.as_str() {
                    "--screenshots" => playground.save_screenshots(&path),
                    "--check-page" => run_page(&mut playground, &path, Mode::Check),
                    _ => run_page(&mut playground, &path, Mode::Write),
                };
            }
            "--image" => image = Some(PathBuf::from(args.next().context("--image needs a file")?)),
            _ => {
                bail!("unknown option {arg:?}: valid options are --image FILE, --keep and --shell")
            }
        }
    }
    let mut lab = Lab::new(LabOptions { keep, ..LabOptions::new(programs()?) })?;
    let mut printer = Printer { start: Instant::now() };
    let result = Demo::new(&mut lab, &mut printer, image).run();
    if keep {
        print_instructions(&lab);
    }
    drop(lab); // Removes the swarm, unless it is kept.
    result?;
    if !keep {
        println!("\nAll processes, namespaces, mounts, cgroups and files of the demo are removed.");
    }
    Ok(())
}

fn start_playground() -> Result<Playground> {
    check_packages()?;
    let lab = Lab::new(LabOptions::new(programs()?))?;
    println!("Starting the playground. Its first start downloads about 35 MB of Debian packages.");
    Playground::start(lab)
}

fn open_shell() -> Result<()> {
    let mut playground = start_playground()?;
    println!("{WELCOME}");
    // The exit code of a shell is that of the user's last command.
    playground.run_on_laptop("exec bash -i").map(drop)
}

/// The programs in `SWARM_BIN_DIR`, or next to this one.
fn programs() -> Result<Programs> {
    if std::env::var_os(BIN_DIR_VAR).is_some() {
        return Programs::find();
    }
    Programs::in_dir(std::env::current_exe()?.parent().unwrap_or(Path::new(".")))
}

fn print_instructions(lab: &Lab) {
    println!("\nThe swarm is still running. To use it:");
    println!("    export SWARM_HOST=unix://{}", lab.node(0).socket().display());
    println!("    {} node ls", lab.programs().swarmctl.display());
    println!("    {} dashboard", lab.programs().swarmctl.display());
    println!("The socket and the log of each node are in {}.", lab.dir().display());
    println!("To stop it and remove everything:");
    let pids: Vec<String> = lab.pids().iter().map(u32::to_string).collect();
    println!("    kill {}", pids.join(" "));
    for namespace in lab.namespaces() {
        println!("    ip netns del {namespace}");
    }
    println!("    rm -r {}", lab.dir().display());
    // The cgroups of a lab have the name of its directory.
    let lab_name = lab.dir().file_name().unwrap_or_default().display();
    println!("    find /sys/fs/cgroup -depth -type d -path '*/{lab_name}*' -exec rmdir {{}} +");
}
