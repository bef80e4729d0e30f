//! `swarmctl dashboard`

mod actions;
mod backend;
mod snapshot;
mod trash;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};

pub(super) use self::backend::Client;

/// The time that a browser has to read the file that redirects it.
const REDIRECT_LIFETIME: Duration = Duration::from_secs(120);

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
        // The file may be in the user's home, where it would remain after a hangup.
        let remove_file = async move {
            tokio::time::sleep(REDIRECT_LIFETIME).await;
            drop(redirect_file);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = server.run() => {}
            () = remove_file => {}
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
    let home = variable("HOME").map(PathBuf::from).filter(|_| Path::new("/var/lib/snapd").exists());
    let file = write_redirect(url, home.as_deref())?;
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

/// A browser that is a snap, such as Ubuntu's Firefox, has its own `/tmp`, and may only read the
/// files of the home that are not hidden. `snap_home` is that directory if the machine has snaps.
fn write_redirect(url: &str, snap_home: Option<&Path>) -> Option<NamedTempFile> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("swarm-dashboard-").suffix(".html");
    let in_home = snap_home.and_then(|home| builder.tempfile_in(home).ok());
    let mut file = in_home.or_else(|| builder.tempfile().ok())?;
    write!(file, "<!doctype html><meta http-equiv=refresh content='0; url={url}'>").ok()?;
    Some(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn redirect_is_private_but_visible_to_snaps() {
        let home = tempfile::tempdir().unwrap();
        let url = "http://127.0.0.1:1/token";
        let file = write_redirect(url, Some(home.path())).unwrap();
        let name = file.path().strip_prefix(home.path()).unwrap().to_str().unwrap();
        assert!(name.starts_with("swarm-dashboard-"), "{name}");
        assert_eq!(file.path().metadata().unwrap().permissions().mode() & 0o077, 0);
        assert!(std::fs::read_to_string(file.path()).unwrap().contains(url));
        assert!(write_redirect(url, Some(&home.path().join("missing"))).is_some());
    }
}
