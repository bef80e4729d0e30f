//! The pictures of the dashboard in the README and the manual.

use std::path::Path;

use anyhow::{Result, ensure};

use super::Playground;
use crate::browser::Browser;
use crate::dashboard::Dashboard;

const WIDTH: u32 = 1280;
const HEIGHT: u32 = 820;

/// Deploys the shop with backups, starts a canary release, and lets visitors order.
const PREPARE: &str = "playground shop; cd shop
swarmctl backup setup /mnt/backups --key-file backup.key
swarmctl deploy
swarmctl backup run
swarmctl service update --image shop:2 --update-steps 20%,50%:10m shop_web
while curl -s https://shop.example.com; do sleep 0.1; done > /dev/null 2>&1 &
for order in $(seq 30); do curl -s -X POST https://shop.example.com; sleep 1; done";

/// The path of each page, a text that it shows when it is complete, and the file of its picture.
const PICTURES: [(&str, &str, &str); 4] = [
    (".", "DNS: checked", "dashboard.png"),
    ("services/shop_web", "Promote", "dashboard-service.png"),
    ("stacks/shop/logs", "shipped order", "dashboard-logs.png"),
    ("audit", "shop_web", "dashboard-audit.png"),
];

/// The time in which the charts of a page collect samples, in milliseconds.
const SAMPLING_MS: u32 = 30_000;

impl Playground {
    pub fn save_screenshots(&mut self, dir: &Path) -> Result<()> {
        ensure!(self.run_on_laptop(PREPARE)?.success(), "failed to deploy the shop");
        let trusted_ca = None;
        let browser = Browser::start(self.lab(), trusted_ca)?;
        browser.emulate(WIDTH, HEIGHT, "light")?;
        let dashboard = Dashboard::of_client(self.lab(), &browser, "laptop", "operator")?;
        for (path, text, file) in PICTURES {
            dashboard.open(path)?;
            browser.wait_text(text)?;
            browser.wait(&format!(
                "!document.querySelector('.charts') || performance.now() > {SAMPLING_MS}"
            ))?;
            browser.screenshot(&dir.join(file))?;
        }
        Ok(())
    }
}
