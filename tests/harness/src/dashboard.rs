//! `swarmctl dashboard` in a browser. Both run on a lab's hub, its host outside of the swarm.

use std::path::Path;

use anyhow::{Context, Result};

use crate::browser::Browser;
use crate::server::Server;
use crate::{Lab, wait_for};

/// An expression of JavaScript that is true once a page has received its first update.
const IS_LIVE: &str = "'live' in document.body.dataset";

/// A running `swarmctl dashboard`, which ends when this value is dropped.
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
        let context_file = lab.dir().join(format!("{name}.context"));
        let create = format!("client create --role {role} -o {} {name}", context_file.display());
        lab.node(0).try_run(&create)?;
        // The context is imported into the home directory that `start` also uses.
        let mut import = lab.node(0).ctl_command(&["context", "import", name]);
        crate::run(import.arg(context_file).env_clear().env("HOME", lab.dir()))?;
        Self::start(lab, browser, &format!("SWARM_CONTEXT={name}"))
    }

    /// Runs `swarmctl dashboard` with `assignment` (`NAME=value`) in its environment. The command
    /// writes an HTML file for the user's browser, which this function opens in `browser`.
    fn start(lab: &Lab, browser: &'a Browser, assignment: &str) -> Result<Self> {
        let home = lab.dir().display();
        let program = lab.programs().swarmctl.display();
        // Each dashboard runs in a directory that is named after its assignment, without slashes.
        // It is also `TMPDIR`, so it has only one HTML file. `BROWSER=/bin/true` opens nothing.
        let dir = lab.dir().join(assignment.replace('/', "-"));
        std::fs::create_dir(&dir)?;
        let command = format!(
            "env -i HOME={home} TMPDIR=$PWD BROWSER=/bin/true {assignment} {program} dashboard"
        );
        let server = lab.outside(|| Server::start(&dir, "dashboard", &command))?;
        // The command prints the URL, and then a line that starts with "Opening".
        let url = wait_for("the dashboard", || {
            let output = server.output();
            Ok(output.split_once("\nOpening").map(|(url, _)| url.to_owned()).ok_or(output))
        })?;
        let mut files =
            std::fs::read_dir(dir)?.flatten().map(|entry| entry.path().display().to_string());
        let html_file = files.find(|file| file.ends_with(".html")).context("no HTML file")?;
        browser.open(&format!("file://{html_file}"))?;
        browser.wait(IS_LIVE)?;
        let base_uri = browser.evaluate("document.baseURI")?;
        let base = base_uri.as_str().context("no address")?.to_owned();
        Ok(Self { browser, url, base, _server: server })
    }

    /// Opens a page such as `nodes`, and waits for its first update.
    pub fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&format!("{}{path}", self.base))?;
        self.browser.wait(IS_LIVE)
    }
}
