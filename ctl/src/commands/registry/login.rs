//! `swarmctl login`

use clap::Args;
use proto::daemon::LoginRequest;
use registry::{Client, Credentials, DockerConfig, Options};

use super::{DOCKER_HUB, failed};
use crate::connection::connect::Host;
use crate::error::{Error, texts};
use crate::flags::secret_input;
use crate::output;

/// Log in to a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl login
  swarmctl login -u ci --password-stdin registry.example.com < password")]
pub(crate) struct Login {
    #[command(flatten)]
    user: UserFlags,
}

/// A registry with a username and a password.
#[derive(Args, Debug)]
pub(crate) struct UserFlags {
    /// Host and port of the registry
    #[arg(value_name = "SERVER", default_value = DOCKER_HUB)]
    server: String,
    /// Username [default: prompt]
    #[arg(short, long)]
    username: Option<String>,
    /// Take the password from standard input
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// Password; other users of this machine can see it
    #[arg(
        short,
        long,
        requires = "username",
        conflicts_with = "password_stdin",
        allow_hyphen_values = true,
        hide = true
    )]
    password: Option<String>,
}

impl Login {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let (registry, credentials) = self.user.read()?;
        let credentials = check(host, &registry, &credentials).await.map_err(|text| {
            let hosts_file = format!("/etc/containerd/certs.d/{registry}/hosts.toml");
            Error::Failed(if texts::advises_plain_http(&text) {
                format!("{text}, or write server = \"http://{registry}\" to {hosts_file}")
            } else {
                text
            })
        })?;
        let mut config = DockerConfig::load().map_err(|error| failed(&error))?;
        config.store(&registry, &credentials).map_err(|error| failed(&error))?;
        output::line("Login Succeeded")?;
        Ok(())
    }
}

/// Logs in to the registry, and returns the credentials to store. This uses the local daemon, so
/// that its settings such as `--insecure-registry` apply, or else contacts the registry directly.
async fn check(
    host: &Host,
    registry: &str,
    credentials: &Credentials,
) -> Result<Credentials, String> {
    let connection = host.connect().await;
    let Ok(images) = connection.and_then(|connection| connection.images()) else {
        let client = Client::new(Options::default());
        let checked = client.login(registry, credentials).await;
        return checked.map_err(|error| error.to_string());
    };
    let request =
        LoginRequest { registry: registry.to_owned(), credentials: super::json(credentials) };
    let checked = images.login(request).await.map_err(|status| status.message().to_owned())?;
    let checked = serde_json::from_slice(&checked.credentials);
    checked.map_err(|error| format!("the daemon returned invalid credentials: {error}"))
}

impl UserFlags {
    /// Prompts for a missing username or password. Returns the registry and the credentials.
    pub(crate) fn read(self) -> Result<(String, Credentials), Error> {
        let username = match self.username {
            Some(username) => username,
            None => {
                output::prompt("Username: ");
                let mut line = String::new();
                std::io::stdin().read_line(&mut line)?;
                line.trim().to_owned()
            }
        };
        if username.is_empty() {
            return Err(Error::Usage("the username is empty".to_owned()));
        }
        let password = if let Some(password) = self.password {
            output::note("warning: other users can see --password: use --password-stdin");
            password
        } else if self.password_stdin {
            secret_input::password_from_stdin()?
        } else {
            secret_input::password()?
        };
        let credentials = Credentials::Password { username, password };
        Ok((registry(&self.server), credentials))
    }
}

/// Normalizes a server, which may be a URL as in Docker, to the registry part of an image name.
pub(crate) fn registry(server: &str) -> String {
    let server = server.strip_prefix("https://").unwrap_or(server);
    let server = server.strip_prefix("http://").unwrap_or(server);
    let host = server.split('/').next().unwrap_or(server);
    match host {
        "index.docker.io" | "registry-1.docker.io" | "" => DOCKER_HUB.to_owned(),
        host => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::registry;

    #[test]
    fn servers_can_be_urls() {
        let table = [
            ("docker.io", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("registry.example.com:5000", "registry.example.com:5000"),
            ("http://10.0.0.1:5000/", "10.0.0.1:5000"),
        ];
        for (server, expected) in table {
            assert_eq!(registry(server), expected, "{server}");
        }
    }
}
