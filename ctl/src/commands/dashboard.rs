//! `swarmctl dashboard`

mod actions;
mod backend;
mod snapshot;

use std::io::Write as _;
use std::process::Stdio;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};

pub(super) use self::backend::Client;

/// Show the swarm in a web browser
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl dashboard
  swarmctl -H ssh://root@10.0.0.1 dashboard
  swarmctl dashboard --no-open --port 8000      On a server, for `ssh -L 8000:localhost:8000`

The pages are served on 127.0.0.1 until the command ends. Anyone on this machine who knows the
printed address has your role.")]
pub(crate) struct Dashboard {
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(short, long)]
    port: Option<u16>,
    /// Only print the address
    #[arg(long)]
    no_open: bool,
}

impl Dashboard {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let backend = Box::new(Client::connect(host).await?);
        let server = dashboard::Server::bind(self.port.unwrap_or(0), backend)
            .await
            .map_err(Error::Failed)?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        output::line(server.url())?;
        let redirect_file = if self.no_open { None } else { open_browser(&server.url()) };
        output::note(match redirect_file {
            Some(_) => "Opening this address in your browser. Ctrl-C ends the dashboard.",
            None => "Open this address in a browser on this machine. Ctrl-C ends the dashboard.",
        });
        tokio::select! {
            () = server.run() => {}
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        Ok(())
    }
}

/// Starts a browser. The URL grants access and all users can see the arguments of a process, so the
/// browser receives a private file that redirects to it. Dropping the result deletes that file.
fn open_browser(url: &str) -> Option<NamedTempFile> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let desktop_opener = if cfg!(target_os = "macos") {
        Some("open".into())
    } else {
        variable("DISPLAY").or(variable("WAYLAND_DISPLAY")).map(|_| "xdg-open".into())
    };
    let mut browser = tokio::process::Command::new(variable("BROWSER").or(desktop_opener)?);
    let mut file = NamedTempFile::with_suffix(".html").ok()?;
    write!(file, "<!doctype html><meta http-equiv=refresh content='0; url={url}'>").ok()?;
    // In a process group of its own, the browser survives Ctrl-C.
    browser
        .arg(file.path())
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    browser.spawn().ok()?;
    Some(file)
}
