//! The flags with which `backup setup` and `restore --from` reach a repository.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::error::Error;
use types::SecretBytes;
use types::backup::Repository;
use zeroize::Zeroizing;

/// Larger files are refused without reading them. All of them together have a lower limit.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Args, Debug)]
#[group(id = "repository_flags")]
pub(super) struct RepositoryFlags {
    /// File with the variables of restic, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Private key for SFTP, without a passphrase
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<PathBuf>,
    /// Key of the SFTP server, as ssh-keyscan prints it
    #[arg(long, value_name = "FILE")]
    known_hosts: Option<PathBuf>,
    /// Certificates to trust for the repository, instead of the public ones
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Extended option of restic, such as s3.bucket-lookup=dns
    #[arg(long = "restic-option", value_name = "KEY=VALUE")]
    options: Vec<String>,
    /// Image with restic 0.17 or later [default: restic/restic:0.18.1]
    #[arg(long)]
    image: Option<String>,
}

impl RepositoryFlags {
    /// Reads the files. The caller must check the result.
    pub(super) fn read(&self, address: &str, key: &[u8]) -> Result<Repository, Error> {
        let mut variables = BTreeMap::new();
        for path in &self.env_file {
            variables.extend(read_variables(path)?);
        }
        // A key can be random bytes, so it is not decoded. restic skips this byte order mark too.
        let key = key.strip_prefix("\u{feff}".as_bytes()).unwrap_or(key);
        Ok(Repository {
            address: address.to_owned(),
            image: self.image.clone().unwrap_or_default(),
            password: SecretBytes::new(key.to_vec()),
            variables: variables
                .iter()
                .map(|(name, value)| SecretBytes::new(format!("{name}={value}").into()))
                .collect(),
            ssh_key: SecretBytes::new(read_text(self.ssh_key.as_deref())?.into()),
            known_hosts: read_text(self.known_hosts.as_deref())?,
            ca_certificates: read_text(self.cacert.as_deref())?,
            options: self.options.clone(),
            ..Repository::default()
        })
    }
}

fn read_variables(path: &Path) -> Result<BTreeMap<String, String>, Error> {
    let mut bytes = Zeroizing::new(vec![]);
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(Error::at(path))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let problem = format!("{} has more than {FILE_BYTES_MAX} bytes", path.display());
        return Err(Error::Usage(problem));
    }
    compose::literal_variables(&bytes, &|name| std::env::var(name).ok())
        .map_err(|problem| Error::Usage(format!("{}, {problem}", path.display())))
}

/// The lines of a file as OpenSSH needs them, however an editor has saved it. Empty without a file.
fn read_text(path: Option<&Path>) -> Result<String, Error> {
    let Some(path) = path else { return Ok(String::new()) };
    let text = std::fs::File::open(path)
        .and_then(|file| types::text_file::read(file.take(FILE_BYTES_MAX)))
        .map(Zeroizing::new)
        .map_err(Error::at(path))?;
    if text.trim().is_empty() {
        return Err(Error::Usage(format!("{} is empty", path.display())));
    }
    Ok(text.lines().flat_map(|line| [line, "\n"]).collect())
}
