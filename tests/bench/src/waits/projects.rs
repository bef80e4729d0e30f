//! The Compose files of the stacks, which Docker can deploy too.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Result;

const SERVICES_PER_STACK: usize = 10;
const LOG_LINES: usize = 1000;

#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) name: &'static str,
    pub(super) factor: usize,
}

impl Size {
    pub(super) const BOTH: [Self; 2] =
        [Self { name: "small", factor: 1 }, Self { name: "large", factor: 10 }];

    pub(super) fn stacks(self) -> usize {
        self.factor
    }

    pub(super) fn services(self) -> usize {
        self.stacks() * SERVICES_PER_STACK
    }
}

/// Writes a project with a route, a secret, and two volumes. Each `version` replaces the task of
/// `web`, and only the first project has versions and backups. Its services have no virtual IPs,
/// for which Docker would need IPVS.
pub(super) fn write(dir: &Path, size: Size, version: usize) -> Result<()> {
    let lines = size.factor * LOG_LINES;
    let stack = dir.file_name().unwrap_or_default().display();
    let backup = if version > 0 { "every=24h" } else { "" };
    let mut text = format!(
        "x-deploy: &deploy {{endpoint_mode: dnsrr, update_config: {{monitor: 0s}}}}
x-common: &common
  image: busybox:1
  command: [/bin/busybox, sh, -c, '/bin/busybox seq {lines}; exec /bin/busybox httpd -f']
  stop_signal: SIGKILL
  deploy: *deploy
volumes: {{data: , uploads: }}
secrets: {{key: {{file: key}}}}
services:
  db:
    <<: *common
    volumes: ['data:/data']
    deploy: {{<<: *deploy, labels: {{swarm.backup: '{backup}'}}}}
  store:
    <<: *common
    volumes: ['uploads:/uploads']
    deploy: {{<<: *deploy, labels: {{swarm.backup: ''}}}}
  web:
    <<: *common
    secrets: [key]
    environment: {{VERSION: '{version}'}}
    deploy: {{<<: *deploy, labels: {{swarm.route: '{stack}.test,tls=off'}}}}
"
    );
    for number in 1..=SERVICES_PER_STACK - 3 {
        writeln!(text, "  worker{number}: *common")?;
    }
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join("key"), "password")?;
    Ok(std::fs::write(dir.join("compose.yaml"), text)?)
}
