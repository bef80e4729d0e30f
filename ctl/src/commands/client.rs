//! `swarmctl client`: certificates that give users on other hosts access to the cluster.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use ctl_client::connection::connect::Host;
use ctl_client::connection::context::{Document, Endpoint, write_new};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Column, Format, hidden, print_list, row, shown};
use ctl_client::output::human;
use identity::PrivateKey;
use proto::control::{
    CreateClientRequest, CreateClientResponse, ListClientsRequest, RemoveClientRequest,
    RenewClientRequest, UpdateClientRequest,
};
use proto::objects;
use serde_json::Value;
use types::Timestamp;
use types::access::{Client, ClientRole};
use types::deployer::Confinement;
use types::duration;

use super::context::{save, to_one_line};

const NO_DOCKER_API: &str = "a deployer cannot use Docker's API: remove --docker-certs";

/// The subcommands of `swarmctl client`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Create(Create),
    Ls(Ls),
    Renew(Renew),
    Rm(Rm),
    Update(Update),
}

/// Permissions of a client. The variants have no doc comments, which clap would add to the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum RoleFlag {
    // Read access, except for secrets and join tokens
    Reader,
    // Read and write access
    Operator,
    // Deploys and reads only its own stacks
    Deployer,
}

impl From<RoleFlag> for ClientRole {
    fn from(flag: RoleFlag) -> Self {
        match flag {
            RoleFlag::Reader => Self::Reader,
            RoleFlag::Operator => Self::Operator,
            RoleFlag::Deployer => Self::Deployer,
        }
    }
}

/// Create a client certificate for remote access
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl client create laptop --role operator
  swarmctl client create dashboard --role reader --expiry 720h -o dashboard.context
  ssh manager swarmctl client create laptop --role operator -o - | swarmctl context import prod -
  swarmctl client create ci --role deployer --stack shop --allow route=shop.example.com
  swarmctl client create ada --role deployer --stack shop-staging --read shop
  swarmctl client create portainer --role operator --docker-certs certs

Generates a key and a client certificate, and writes both to a context file. Import the file on the
other host with `swarmctl context import`.

A reader sees labels, logs and the content of configs, but no secrets, tokens, or values of
variables and arguments. An operator is root on every node. A deployer deploys, builds and reads
only its stacks, without privileges and on workers.")]
pub(crate) struct Create {
    /// Client name
    name: String,
    /// Role of the client
    #[arg(long, value_enum, default_value = "reader")]
    role: RoleFlag,
    /// Stack of a deployer, or a pattern such as 'pr-*'; repeatable
    #[arg(long = "stack", value_name = "STACK")]
    stacks: Vec<String>,
    /// Further stack or pattern that a deployer may read, or the only ones of a reader; repeatable
    #[arg(long = "read", value_name = "STACK")]
    read_stacks: Vec<String>,
    /// Grant for a deployer: exec, managers, nodes, link-local, visitors, read=STACK, route=HOST,
    /// port=NUMBER, network=NAME, secret=NAME, image=PREFIX, label=PREFIX, memory=SIZE, cpus=NUMBER
    /// or max-networks=NUMBER; repeatable
    #[arg(long = "allow", value_name = "GRANT")]
    grants: Vec<String>,
    #[command(flatten)]
    key: KeyFlags,
}

/// The validity of a new key, and the files that receive it.
#[derive(Args, Debug)]
struct KeyFlags {
    /// Validity period of the certificate [default: 2160h]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    expiry: Option<Duration>,
    /// Output file, or - for standard output [default: NAME.context]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write the context as one word, which a CI system can mask
    #[arg(long)]
    one_line: bool,
    /// Manager address to store in the context; repeatable [default: all managers]
    #[arg(long = "manager", value_name = "HOST:PORT")]
    managers: Vec<String>,
    /// Write ca.pem, cert.pem and key.pem for `docker --tlsverify` to this directory, instead of a context
    #[arg(long, value_name = "DIR", conflicts_with_all = ["output", "managers", "one_line"])]
    docker_certs: Option<PathBuf>,
}

impl Create {
    /// The stacks and grants, if the role has any.
    fn confinement(&self) -> Result<Option<Confinement>, Error> {
        let of_reads = self.read_stacks.iter().map(|stack| format!("read={stack}"));
        let grants = self.grants.iter().cloned().chain(of_reads).collect();
        let confinement = Confinement { stacks: self.stacks.clone(), grants };
        let problem = match self.role {
            RoleFlag::Reader | RoleFlag::Operator if confinement == Confinement::default() => {
                return Ok(None);
            }
            RoleFlag::Operator => "--stack, --read and --allow need --role deployer",
            RoleFlag::Reader if !self.stacks.is_empty() || self.read_stacks.is_empty() => {
                "--stack and --allow need --role deployer: to limit a reader, use --read STACK"
            }
            RoleFlag::Reader | RoleFlag::Deployer if self.key.docker_certs.is_some() => {
                NO_DOCKER_API
            }
            RoleFlag::Reader | RoleFlag::Deployer => {
                return confinement.check().map(|()| Some(confinement)).map_err(Error::Usage);
            }
        };
        Err(Error::Usage(problem.to_owned()))
    }

    async fn run(self, host: &Host) -> Result<(), Error> {
        let confinement = self.confinement()?;
        let (private_key, csr_pem) = self.key.generate(&self.name)?;
        // A reader of some stacks is a deployer without a stack of its own.
        let role = if confinement.is_some() { ClientRole::Deployer } else { self.role.into() };
        let request = CreateClientRequest {
            name: self.name.clone(),
            role: objects::ClientRole::from(role).into(),
            expires_in: self.key.expires_in(),
            csr_pem,
            confinement: confinement.as_ref().map(Into::into),
        };
        let control = host.connect().await?.control();
        let response = control.create_client(request).await?;
        let saved = self.key.save(&self.name, &private_key, response);
        if saved.is_err() {
            // The private key was not saved, so the certificate is useless and is revoked. If that
            // fails too, the user still needs the first error.
            let request = RemoveClientRequest { key: self.name };
            drop(control.remove_client(request).await);
        }
        saved
    }
}

/// Create another key for a client, with the same role and grants
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl client renew ci
  swarmctl client renew laptop --expiry 8760h -o new.context

The earlier key works until it expires. `swarmctl client rm` revokes all keys of a client.")]
pub(crate) struct Renew {
    /// Client name
    name: String,
    #[command(flatten)]
    key: KeyFlags,
}

impl Renew {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let (private_key, csr_pem) = self.key.generate(&self.name)?;
        let control = host.connect().await?.control();
        // A renewal cannot be undone, and `client ls` would show the expiry of a key that no one has.
        let directory = self.key.output.as_deref().and_then(Path::parent);
        if let Some(path) = directory.filter(|path| !path.as_os_str().is_empty()) {
            path.metadata().map_err(Error::at(path))?;
        }
        if self.key.docker_certs.is_some() {
            let views = control.list_clients(ListClientsRequest {}).await?.clients;
            let mut clients = views.into_iter().filter_map(|view| view.client);
            if clients.any(|client| client.name == self.name && client.confinement.is_some()) {
                return Err(Error::Failed(NO_DOCKER_API.to_owned()));
            }
        }
        let expires_in = self.key.expires_in();
        let request = RenewClientRequest { key: self.name.clone(), expires_in, csr_pem };
        let response = control.renew_client(request).await?;
        self.key.save(&self.name, &private_key, response)
    }
}

/// Change the grants of a deployer, without a new key
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl client update --allow managers ci
  swarmctl client update --allow route=www.example.com --disallow route=shop.example.com ci

The change applies to the next request of the deployer, and stops no task. The grant managers also
lets the tasks of its stacks start on managers at once.")]
pub(crate) struct Update {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "CLIENT")]
    client: String,
    /// Grant to add, as for `swarmctl client create`; repeatable
    #[arg(long = "allow", value_name = "GRANT", required_unless_present = "removed")]
    added: Vec<String>,
    /// Grant to remove; repeatable
    #[arg(long = "disallow", value_name = "GRANT")]
    removed: Vec<String>,
}

impl Update {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let request = UpdateClientRequest {
            key: self.client.clone(),
            added_grants: self.added,
            removed_grants: self.removed,
        };
        let response = host.connect().await?.control().update_client(request).await?;
        output::warnings(&response.warnings);
        if !response.released_services.is_empty() {
            let names = response.released_services.join(", ");
            output::note(format!("These services may now run on managers: {names}"));
        }
        Ok(output::line(self.client)?)
    }
}

impl KeyFlags {
    fn context_file(&self, name: &str) -> PathBuf {
        self.output.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.context")))
    }

    /// The validity in nanoseconds. Zero makes the manager use its default.
    fn expires_in(&self) -> u64 {
        u64::try_from(self.expiry.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns a new key and its signing request, unless a file is in the way.
    fn generate(&self, name: &str) -> Result<(PrivateKey, String), Error> {
        let (outputs, advice) = match &self.docker_certs {
            Some(dir) => {
                (DOCKER_FILES.map(|name| dir.join(name)).to_vec(), "use another directory")
            }
            None => (vec![self.context_file(name)], "use --output to write another file"),
        };
        if let Some(existing) = outputs.iter().find(|path| path.exists()) {
            let text = format!("{} already exists: {advice}", existing.display());
            return Err(Error::Failed(text));
        }
        let key_error = |error: identity::Error| Error::Failed(error.to_string());
        let private_key = PrivateKey::generate().map_err(key_error)?;
        let csr_pem = private_key.csr_pem().map_err(key_error)?;
        Ok((private_key, csr_pem))
    }

    fn save(
        &self,
        name: &str,
        private_key: &PrivateKey,
        response: CreateClientResponse,
    ) -> Result<(), Error> {
        if let Some(created) = response.client.and_then(|view| view.client)
            && let Some(finding) = findings::deployers::of_client(&created.try_into()?)
        {
            output::note(format!("warning: {}: {}", finding.problem, finding.remedy));
        }
        output::warnings(&response.warnings);
        let root = response.root_cert_pem;
        let certificate = response.certificate_pem;
        if let Some(dir) = &self.docker_certs {
            return save_for_docker(dir, [&root, &certificate, &private_key.to_pem()]);
        }
        let managers =
            if self.managers.is_empty() { response.managers } else { self.managers.clone() };
        let key = private_key.to_pem().to_string();
        let document = Document {
            version: types::FormatVersion,
            name: name.to_owned(),
            description: format!("Cluster {}", response.cluster_id),
            endpoint: Endpoint::Remote { managers, root, certificate, key },
        };
        let text = if self.one_line { to_one_line(&document.text()) } else { document.text() };
        save(&text, &self.context_file(name))
    }
}

/// The files that Docker's clients read from `DOCKER_CERT_PATH`: root CA, certificate and key.
const DOCKER_FILES: [&str; 3] = ["ca.pem", "cert.pem", "key.pem"];

/// Writes all of [`DOCKER_FILES`], or none. `contents` has the same order.
fn save_for_docker(dir: &Path, contents: [&str; 3]) -> Result<(), Error> {
    let mut builder = std::fs::DirBuilder::new();
    let created = builder.recursive(true).mode(0o700).create(dir);
    created.map_err(Error::at(dir))?;
    for (index, content) in contents.into_iter().enumerate() {
        let path = dir.join(DOCKER_FILES[index]);
        if let Err(source) = write_new(&path, content.as_bytes()) {
            // Errors of the cleanup are ignored, so that they do not hide the cause.
            for written in &DOCKER_FILES[..index] {
                drop(std::fs::remove_file(dir.join(written)));
            }
            return Err(Error::File { path, source });
        }
    }
    output::note(format!("Written to {}. The file key.pem contains a private key.", dir.display()));
    Ok(())
}

const COLUMNS: [Column; 7] = [
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("Role", "ROLE"),
    shown("Created", "CREATED"),
    shown("Expires", "EXPIRES"),
    hidden("Stacks", "STACKS"),
    hidden("Grants", "GRANTS"),
];

/// List clients
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl client ls
  swarmctl client ls --format '{{.Name}} {{.Stacks}} {{.Grants}}'")]
pub(crate) struct Ls {
    /// Format output as table, json or a Go template such as {{.ID}} {{.Name}}
    #[arg(long)]
    format: Option<Format>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

impl Ls {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let control = host.connect().await?.control();
        let response = control.list_clients(ListClientsRequest {}).await?;
        let now = Timestamp::now();
        let mut rows = vec![];
        for view in response.clients {
            let client = Client::try_from(view.client.unwrap_or_default())?;
            let expires = if client.is_locked_out {
                "locked out by a new root CA".to_owned()
            } else if client.expires_at > now {
                format!("in {}", human::duration(client.expires_at.since(now)))
            } else {
                "expired".to_owned()
            };
            let created = human::ago(now, client.created_at);
            let Confinement { stacks, grants } = client.confinement.unwrap_or_default();
            let only_reads = client.role == ClientRole::Deployer && stacks.is_empty();
            let role = if only_reads { ClientRole::Reader } else { client.role }.to_string();
            let values =
                [view.id, client.name, role, created, expires, stacks.join(","), grants.join(",")];
            rows.push(row(&COLUMNS, values.map(Value::from)));
        }
        print_list(&COLUMNS, rows, self.format.as_ref(), self.quiet)
    }
}

/// Revoke client certificates and close their connections
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl client rm laptop")]
pub(crate) struct Rm {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CLIENT")]
    clients: Vec<String>,
}

impl Rm {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let control = host.connect().await?.control();
        output::each(self.clients, async |key| {
            control.remove_client(RemoveClientRequest { key }).await
        })
        .await
    }
}
