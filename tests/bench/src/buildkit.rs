//! The same builds with the `BuildKit` of Debian's Docker, on a node of a lab. It is not installed, because it
//! would start a daemon on this host.

use std::process::Command;

use anyhow::Result;
use harness::debian::Debian;
use harness::{Lab, LabOptions, Programs, busybox, run, wait_for};

use crate::build::measure;
use crate::results::Results;

pub(crate) fn compare(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    let node = lab.add_node()?;
    let node = lab.node(node);
    let dir = node.dir().join("docker");
    for package in Debian::open(&lab.dir().join("debian"))?.packages(&["docker.io"])? {
        run(Command::new("dpkg-deb").arg("-x").args([&package, &dir]))?;
    }
    // Docker and containerd write to these directories, whatever their options are.
    node.own_etc()?;
    for dir in ["/opt", "/run"] {
        run(node.command("mount")?.args(["-t", "tmpfs", "tmpfs", dir]))?;
    }
    let dir = dir.display();
    let environment = format!(
        "PATH={dir}/usr/bin:{dir}/usr/sbin:/usr/bin:/usr/sbin DOCKER_CONFIG={dir}/config DOCKER_BUILDKIT=1"
    );
    let daemon = format!(
        "{environment} dockerd --data-root {dir}/data --bridge none --iptables=false --cgroup-parent /{}",
        node.cgroup_parent().trim_start_matches('/')
    );
    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    node.launch("/usr/bin/env".as_ref(), &words(&daemon))?;
    let docker = |line: &str| {
        let mut command = node.command("env")?;
        command.args(words(&format!(
            "{environment} docker --host unix:///run/docker.sock {line}"
        )));
        Ok(command)
    };
    let image = lab.dir().join("busybox.tar");
    std::fs::write(&image, busybox::archive(&[])?)?;
    wait_for("Docker", || {
        Ok(run(&mut docker("info")?).map_err(|_| node.log_tail(5)))
    })?;
    run(docker("import")?.arg(image).arg("busybox:1"))?;
    // This daemon has no bridge.
    let build = || docker("build --network none");
    measure("buildkit", lab.dir(), &build, results)?;
    for result in ["unchanged", "files10000", "one_changed", "file500"] {
        let (ours, theirs) = (format!("build.{result}"), format!("buildkit.{result}"));
        results.ratio(&theirs, &ours);
        results.pair(&ours, &theirs);
    }
    Ok(())
}
