//! `swarmctl dashboard` in a browser. Both run on a lab's hub, its host outside of the swarm.

use std::path::Path;

use anyhow::{Context, Result};

use crate::browser::Browser;
use crate::server::Server;
use crate::{Lab, wait_for};

/// An expression of JavaScript that is true once a page has received its first update.
const IS_LIVE: &str = "'live' in document.body.dataset";

pub struct Dashboard<'a> {
    browser: &'a Browser,
    /// The URL that `swarmctl dashboard` prints.
    pub url: String,
    /// The URL of the overview page, to which the paths of other pages are relative.
    pub base: String,
    _server: Server,
}

impl<'a> Dashboard<'a> {
    /// Starts a dashboard that connects to a daemon's socket.
    pub fn of_socket(lab: &Lab, browser: &'a Browser, socket: &Path) -> Result<Self> {
        Self::start(lab, browser, &format!("SWARM_HOST=unix://{}", socket.display()))
    }

    /// Starts a dashboard that connects over TLS, as a new client with this name and role.
    pub fn of_client(lab: &Lab, browser: &'a Browser, name: &str, role: &str) -> Result<Self> {
        let file = lab.dir().join(format!("{name}.context"));
        lab.node(0)
            .try_run(&format!("client create --role {role} -o {} {name}", file.display()))?;
        let mut import = lab.node(0).ctl_command(&["context", "import", name]);
        crate::run(import.arg(file).env_clear().env("HOME", lab.dir()))?;
        Self::start(lab, browser, &format!("SWARM_CONTEXT={name}"))
    }

    /// Runs `swarmctl dashboard` with `variable` (`NAME=value`) in its environment. It writes an
    /// HTML file for the user's browser, which this function opens in `browser`.
    fn start(lab: &Lab, browser: &'a Browser, variable: &str) -> Result<Self> {
        let home = lab.dir().display();
        let program = lab.programs().swarmctl.display();
        // Each dashboard has its own `TMPDIR`, so that its HTML file is the only one there.
        let dir = lab.dir().join(variable.replace('/', "-"));
        std::fs::create_dir(&dir)?;
        let line = format!(
            "env -i HOME={home} TMPDIR=$PWD BROWSER=/bin/true {variable} {program} dashboard"
        );
        let server = lab.outside(|| Server::start(&dir, "dashboard", &line))?;
        let url = wait_for("the dashboard", || {
            let output = server.output();
            Ok(output.split_once("\nOpening").map(|(url, _)| url.to_owned()).ok_or(output))
        })?;
        let mut files =
            std::fs::read_dir(dir)?.flatten().map(|entry| entry.path().display().to_string());
        browser.open(&format!(
            "file://{}",
            files.find(|file| file.ends_with(".html")).context("no file")?
        ))?;
        browser.wait(IS_LIVE)?;
        let base = browser.evaluate("document.baseURI")?.as_str().context("no address")?.to_owned();
        Ok(Self { browser, url, base, _server: server })
    }

    /// Opens a page such as `nodes`, and waits for its first update.
    pub fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&format!("{}{path}", self.base))?;
        self.browser.wait(IS_LIVE)
    }
}
