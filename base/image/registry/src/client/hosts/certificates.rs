//! CA and client certificates of a registry in files.

use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tls_client::{PemFile, TrustedCertificates};

use super::file::{HostSettings, OneOrMany};
use crate::Error;
use crate::client::tls::Tls;

/// The contents of certificate files.
#[derive(Default)]
pub(super) struct Certificates {
    ca: Vec<PemFile>,
    /// The client certificate and its key. If several are configured, the first one is used.
    client: Option<(PemFile, PemFile)>,
}

impl Certificates {
    /// Reads a directory in Docker's layout: `*.crt` are CA certificates, `*.cert` and `*.key`
    /// client certificates.
    pub(super) fn add_dir(&mut self, dir: &Path) -> Result<(), Error> {
        let entries = match std::fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(()),
            Err(error) => return Err(invalid(dir, error.to_string())),
        };
        let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        files.sort();
        for file in files {
            match file.extension().and_then(|extension| extension.to_str()) {
                Some("crt") => self.ca.push(PemFile::read(&file)?),
                Some("cert") => {
                    let key = file.with_extension("key");
                    if !key.exists() {
                        return Err(incomplete_pair(&key, "key", "client certificate", &file));
                    }
                    self.add_client(&file, &key)?;
                }
                Some("key") if !file.with_extension("cert").exists() => {
                    let certificate = file.with_extension("cert");
                    return Err(incomplete_pair(&certificate, "client certificate", "key", &file));
                }
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    /// Reads the files that `hosts.toml` in `dir` names.
    pub(super) fn add_settings(
        &mut self,
        dir: &Path,
        settings: &HostSettings,
    ) -> Result<(), Error> {
        for ca in settings.ca.as_slice() {
            self.ca.push(PemFile::read(&dir.join(ca))?);
        }
        for client in settings.client.as_slice() {
            match client {
                // `[certificate, key]`. In other forms, such as `[file, ""]`, each file has both.
                OneOrMany::Many(pair) if pair.len() == 2 && !pair[1].is_empty() => {
                    self.add_client(&dir.join(&pair[0]), &dir.join(&pair[1]))?;
                }
                one_file_each => {
                    for file in one_file_each.as_slice().iter().filter(|file| !file.is_empty()) {
                        self.add_client(&dir.join(file), &dir.join(file))?;
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn into_tls(
        self,
        system: &Arc<TrustedCertificates>,
        skip_verify: bool,
    ) -> Result<Tls, Error> {
        Tls::new(system, &self.ca, self.client.as_ref(), skip_verify)
    }

    fn add_client(&mut self, certificate: &Path, key: &Path) -> Result<(), Error> {
        if self.client.is_none() {
            self.client = Some((PemFile::read(certificate)?, PemFile::read(key)?));
        }
        Ok(())
    }
}

/// The error for a client certificate without its key file, or the reverse.
fn incomplete_pair(missing: &Path, missing_kind: &str, found_kind: &str, found: &Path) -> Error {
    let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
    let missing = name(missing);
    let file = name(found);
    let reason = format!(
        "missing {missing_kind} {missing} for {found_kind} {file}: CA certificates must use the \
         extension .crt"
    );
    invalid(found, reason)
}

fn invalid(path: &Path, reason: String) -> Error {
    Error::Settings { path: path.to_owned(), reason }
}
