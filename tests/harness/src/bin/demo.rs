//! The program behind `cargo xtask demo`: runs a five-node swarm and prints each step.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use swarm_harness::browser::Browser;
use swarm_harness::dashboard::Dashboard;
use swarm_harness::demo::{Demo, MANAGERS, Reporter, WORKERS};
use swarm_harness::{Lab, LabOptions, Programs};

const USAGE: &str = "Run a five-node swarm in network namespaces, as root

Usage: demo [OPTIONS]

Options:
      --image FILE  Run this image archive instead of the example service
      --keep        Leave the swarm running";

const SCREENSHOT_WIDTH: u32 = 1280;
const SCREENSHOT_HEIGHT: u32 = 820;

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
    let mut screenshot = None;
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--help" | "-h" => {
                println!("{USAGE}");
                return Ok(());
            }
            "--keep" => keep = true,
            // Not in the usage, because only `xtask/src/recording.rs` passes it.
            "--screenshot" => screenshot = args.next().map(PathBuf::from),
            "--image" => image = Some(PathBuf::from(args.next().context("--image needs a file")?)),
            _ => bail!("unknown option {arg:?}: valid options are --image FILE and --keep"),
        }
    }
    let exe = std::env::current_exe()?;
    let programs = Programs::in_dir(exe.parent().unwrap_or(Path::new(".")))?;
    let mut lab = Lab::new(LabOptions { keep, ..LabOptions::new(programs) })?;
    let mut printer = Printer { start: Instant::now() };
    let mut result = Demo::new(&mut lab, &mut printer, image).run();
    if let Some(file) = screenshot {
        result = result.and_then(|()| screenshot_dashboard(&mut lab, &file));
    }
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

/// Takes a picture of the dashboard after the loss of the last worker. Node 0 is a manager.
fn screenshot_dashboard(lab: &mut Lab, file: &Path) -> Result<()> {
    // `web` runs at most one task per node, so one replica fewer fits after the loss of a node.
    lab.node(0).try_run(&format!("service scale -q web={}", MANAGERS + WORKERS - 1))?;
    let trusted_ca = None;
    let browser = Browser::start(lab, trusted_ca)?;
    browser.emulate(SCREENSHOT_WIDTH, SCREENSHOT_HEIGHT, "light")?;
    let client_name = "demo";
    let role = "operator";
    let _dashboard = Dashboard::of_client(lab, &browser, client_name, role)?;
    // The overview shows "checking…" until its examination of the machines has ended.
    browser.wait_text("DNS: checked")?;
    lab.node_mut(MANAGERS + WORKERS - 1).power_off();
    browser.wait_text("the node is down")?;
    // The picture must not show a task that is still being replaced.
    browser.wait(
        "!document.querySelector('.tiles .busy') && !/of [0-9]+ tasks run/.test(main.innerText)",
    )?;
    browser.screenshot(file)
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
