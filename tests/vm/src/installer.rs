//! `curl URL/install.sh | sudo sh` on a machine without swarm, from the test's own web server, and
//! the setup that this test shares with that of Vagrant.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use harness::image::WEB_PORT;
use harness::machine::Machine;
use harness::machine::system::System;
use harness::server::Server;
use harness::{eventually, run};

use crate::cluster::{CHANGE_TIMEOUT, print_duration};

/// The address of this program and its web server. `cargo xtask` puts it into the installer.
pub(crate) const TEST_ADDRESS: &str = "10.0.0.254";

/// Settings of the swarm. On a busy host, emulated machines miss heartbeats for many seconds.
pub(crate) const RELAXED_TIMEOUTS: &str =
    "--dispatcher-heartbeat 5s --replace-after 30s --disconnect-grace 45s";

/// The input of tests that start without swarm.
pub(crate) struct FreshInput {
    /// The disk of the machines. Its directory also has the keys of the web server.
    pub(crate) system: System,
    pub(crate) release: PathBuf,
    /// The root directory of a downloaded Debian system with Vagrant, or the error with which its
    /// test is skipped. `None` if no selected test needs it.
    pub(crate) hypervisor_download: Option<Result<PathBuf>>,
    /// For temporary files.
    pub(crate) dir: PathBuf,
}

impl FreshInput {
    /// Serves a directory with HTTPS.
    pub(crate) fn serve(&self, site: &Path) -> Result<Server> {
        let site = site.display();
        let keys = self.system.dir().display();
        let line = format!(
            "cd '{site}' && openssl s_server -WWW -accept {TEST_ADDRESS}:443 \
             -cert '{keys}/server.crt' -key '{keys}/server.key'"
        );
        let server = Server::start(&self.dir, "server", &line)?;
        eventually("the server", || Ok(TcpStream::connect((TEST_ADDRESS, 443)).is_ok()))?;
        Ok(server)
    }
}

/// The machines of the shared cluster have the numbers 1 to 3.
const MACHINE_NUMBER: u8 = 4;

const UNCHANGED: &str = "";

/// Turns the release into a later one, in which one file differs. `$1` is the original directory.
const NEXT_RELEASE: &str = "
    tar -xzf swarmd-*.tar.gz
    rm swarmd-*.tar.gz*
    next=swarmd-99.0.0-$(uname -m)
    mv swarmd-* $next
    echo '# next release' >> $next/root/etc/sysctl.d/60-swarmd.conf
    tar -c $next | gzip -1 > $next.tar.gz
    sha256sum $next.tar.gz > SHA256SUMS
    openssl dgst -sha256 -sign \"$1/../release.key\" -out SHA256SUMS.sig SHA256SUMS";

/// Signs the release with another key, and offers that key.
const OTHER_KEY: &str = "
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out other.key
    openssl pkey -in other.key -pubout -out release.pub
    openssl dgst -sha256 -sign other.key -out SHA256SUMS.sig SHA256SUMS";

pub(crate) fn installer_verifies_installs_and_upgrades(fresh: &mut FreshInput) -> Result<()> {
    let site = fresh.dir.join("site");
    std::fs::create_dir(&site)?;
    // Copies the release to the web server, and modifies the copy with the shell command `change`.
    let publish = |change: &str| {
        let script = format!("rm -rf ./*; cp \"$1\"/* .; {change}");
        let mut shell = Command::new("sh");
        // The argument after the script is `$0`, and the next one `$1`.
        run(shell.current_dir(&site).args(["-ec", &script, "sh"]).arg(&fresh.release))
    };
    let _server = fresh.serve(&site)?;
    let mut machine = Machine::new(MACHINE_NUMBER, &fresh.system, &fresh.dir)?;
    machine.power_on()?;
    machine.wait_booted()?;
    let download = format!("curl -fsSL https://{TEST_ADDRESS}/install.sh");
    let install = format!("su - vagrant -c '{download} | sudo sh' 2>&1");
    publish(UNCHANGED)?;
    machine.wait_until(&download, CHANGE_TIMEOUT)?;

    // An unsupported machine or a damaged download fails, and leaves no files except sudo's own.
    let list_files =
        "find /etc /usr/local /var/lib /tmp -path /var/lib/sudo -prune -o -print | sort";
    let before = machine.run(list_files)?;
    // A shell function in front of the script fakes the architecture.
    let on_other_machine = format!("{{ echo 'uname() {{ echo riscv64; }}'; {download}; }} | sh");
    expect_error(&machine, &on_other_machine, "no archive for this machine (riscv64)")?;
    for (change, message) in [
        ("truncate -s -2 install.sh", "Syntax error"), // Like an interrupted download.
        ("echo >> SHA256SUMS", "is not signed"),
        ("truncate -s 1M swarmd-*.tar.gz", "download the archive again"),
    ] {
        publish(change)?;
        expect_error(&machine, &install, message)?;
    }
    ensure!(machine.run(list_files)? == before, "a failed installation left files");

    // The unmodified release installs a working daemon.
    publish(UNCHANGED)?;
    let start = Instant::now();
    let output = machine.run(&install)?;
    print_duration("curl | sudo sh", start);
    ensure!(output.contains("and started the daemon"), "{output}");
    machine.run(&format!(
        "set -e
         systemctl is-enabled swarmd
         swarmctl init {RELAXED_TIMEOUTS}
         swarmctl image load /root/web.tar
         swarmctl service create --quiet --name web --publish {WEB_PORT}:{WEB_PORT} web:1"
    ))?;
    let wait_served = || eventually("the service", || Ok(machine.fetch(WEB_PORT, "/").is_ok()));
    wait_served()?;

    // The installed script contains the key of its release, so it rejects a key from the server.
    publish(OTHER_KEY)?;
    expect_error(&machine, "/usr/local/lib/swarmd/install.sh", "is not signed")?;

    // An upgrade replaces the daemon, and keeps the container.
    let daemon_pid = machine.run("pidof swarmd")?;
    let container_pid = machine.run("pidof web")?;
    publish(NEXT_RELEASE)?;
    machine.run(&install)?;
    machine.run("grep 'next release' /etc/sysctl.d/60-swarmd.conf")?;
    ensure!(machine.run("pidof swarmd")? != daemon_pid, "the upgrade kept the daemon");
    ensure!(machine.run("pidof web")? == container_pid, "the upgrade replaced the container");
    wait_served()
}

fn expect_error(machine: &Machine, script: &str, message: &str) -> Result<()> {
    match machine.run(script) {
        Ok(output) => bail!("{script} succeeded, but should report {message:?}: {output}"),
        Err(error) if error.to_string().contains(message) => Ok(()),
        Err(error) => Err(error.context(format!("expected {message:?}"))),
    }
}
