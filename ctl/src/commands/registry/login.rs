//! `swarmctl login`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::credentials::{DOCKER_HUB, config_error, json as credentials_json};
use ctl_client::error::{Error, texts};
use ctl_client::flags::secret_input;
use ctl_client::output;
use proto::daemon::LoginRequest;
use registry::{Client, Credentials, DockerConfig, Options};

/// Log in to a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl login
  swarmctl login -u ci --password-stdin registry.example.com < password")]
pub(crate) struct Login {
    #[command(flatten)]
    user: LoginFlags,
}

/// A registry with a username and a password.
#[derive(Args, Debug)]
pub(crate) struct LoginFlags {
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
    #[arg(short, long, requires = "username", conflicts_with = "password_stdin")]
    #[arg(allow_hyphen_values = true, hide = true)]
    password: Option<String>,
}

impl Login {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let (registry, entered) = self.user.read()?;
        let credentials = log_in(host, &registry, &entered)
            .await
            .map_err(|message| Error::Failed(with_plain_http_hint(message, &registry)))?;
        let mut config = DockerConfig::load().map_err(|error| config_error(&error))?;
        config.store(&registry, &credentials).map_err(|error| config_error(&error))?;
        output::line("Login Succeeded")?;
        Ok(())
    }
}

fn with_plain_http_hint(message: String, registry: &str) -> String {
    if !texts::advises_plain_http(&message) {
        return message;
    }
    let hosts_file = format!("/etc/containerd/certs.d/{registry}/hosts.toml");
    format!("{message}, or write server = \"http://{registry}\" to {hosts_file}")
}

/// Logs in to the registry, and returns the credentials to store. This uses the local daemon, so
/// that its settings such as `--insecure-registry` apply, or else contacts the registry directly.
async fn log_in(
    host: &Host,
    registry: &str,
    credentials: &Credentials,
) -> Result<Credentials, String> {
    // Any failure to reach the daemon counts as having none.
    let Ok(images) = host.connect().await.and_then(|connection| connection.images()) else {
        let client = Client::new(Options::default());
        return client.login(registry, credentials).await.map_err(|error| error.to_string());
    };
    let request =
        LoginRequest { registry: registry.to_owned(), credentials: credentials_json(credentials) };
    let response = images.login(request).await.map_err(|status| status.message().to_owned())?;
    serde_json::from_slice(&response.credentials)
        .map_err(|error| format!("the daemon returned invalid credentials: {error}"))
}

impl LoginFlags {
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
            secret_input::password_from_prompt()?
        };
        let credentials = Credentials::Password { username, password };
        Ok((registry_of_server(&self.server), credentials))
    }
}

/// Normalizes a server, which may be a URL as in Docker, to the registry part of an image name.
pub(crate) fn registry_of_server(server: &str) -> String {
    let without_https = server.strip_prefix("https://").unwrap_or(server);
    let address = without_https.strip_prefix("http://").unwrap_or(without_https);
    let host = address.split('/').next().unwrap_or(address);
    match host {
        "index.docker.io" | "registry-1.docker.io" | "" => DOCKER_HUB.to_owned(),
        host => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::registry_of_server;

    #[test]
    fn servers_can_be_urls() {
        let table = [
            ("docker.io", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("registry.example.com:5000", "registry.example.com:5000"),
            ("http://10.0.0.1:5000/", "10.0.0.1:5000"),
        ];
        for (server, expected) in table {
            assert_eq!(registry_of_server(server), expected, "{server}");
        }
    }
}
