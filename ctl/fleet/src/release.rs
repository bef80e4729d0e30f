//! The release that is installed on machines: a web site, a directory, or the files of this
//! `swarmctl`. Each file is verified here, so that machines need no key. `cargo xtask dist` puts a
//! `swarmctl` into its directory, for which that whole directory counts as its own files.
//!
//! ```text
//! SHA256SUMS, SHA256SUMS.sig      only on a site: the checksums of all files, and their signature
//! VERSION-x86_64                  the version that the daemon for this architecture reports
//! swarmd-0.3.0-x86_64.tar.gz      the archive; in a directory, its checksum is in NAME.sha256
//! swarmd_0.3.0_amd64.deb, swarmd-0.3.0.x86_64.rpm
//! ```

mod order;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::error::Error;
use ctl_client::output;
use oci::Digest;
use proto::maintenance::Installation;
use signature::PublicKey;
use tokio::process::Command;
use tokio::sync::Mutex;
use types::feature_level::release_number;

pub use self::order::set_history;

/// The site of this program's own release and its key, which `cargo xtask release` sets.
const OWN_URL: Option<&str> = option_env!("SWARM_RELEASE_URL");
const OWN_KEY: Option<&str> = option_env!("SWARM_RELEASE_KEY");

/// Maximum sizes of the lists and keys of a release, and of its archives and packages.
const TEXT_BYTES_MAX: usize = 1 << 20;
const PACKAGE_BYTES_MAX: usize = 400 << 20;

#[derive(Args, Clone, Debug)]
pub struct ReleaseFlags {
    /// Release to install: an https URL, or a directory such as target/dist [default: that of this
    /// swarmctl]
    #[arg(long, value_name = "URL|DIRECTORY")]
    release: Option<String>,
    /// Public key that has signed the release at that URL [default: that of this swarmctl]
    #[arg(long, value_name = "FILE", requires = "release")]
    release_key: Option<PathBuf>,
}

/// The kind of file that a machine needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Variant {
    /// As in `uname -m`.
    pub(crate) architecture: String,
    pub(crate) installation: Installation,
}

impl Variant {
    /// The name of the format in `setup.sh`.
    pub(crate) fn format(&self) -> &'static str {
        match self.installation {
            Installation::Other | Installation::Archive => "archive",
            Installation::Deb | Installation::Apt => "deb",
            Installation::Rpm => "rpm",
        }
    }

    /// The end of the name of its file.
    fn suffix(&self) -> String {
        match (self.format(), self.architecture.as_str()) {
            ("deb", "x86_64") => "_amd64.deb".to_owned(),
            ("deb", "aarch64") => "_arm64.deb".to_owned(),
            ("archive", architecture) => format!("-{architecture}.tar.gz"),
            (format, architecture) => format!(".{architecture}.{format}"),
        }
    }

    /// The error if the release lacks its file.
    fn missing(&self) -> Error {
        let only_archive = if self.format() == "archive" { " --archive" } else { "" };
        Error::Failed(format!(
            "it needs the file swarmd*{}, which this release lacks: build it with `cargo xtask dist \
             {}{only_archive}`, and use target/dist/swarmctl or --release target/dist",
            self.suffix(),
            self.architecture
        ))
    }
}

/// A verified file on this machine.
#[derive(Clone, Debug)]
pub(crate) struct Package {
    pub(crate) path: PathBuf,
    pub(crate) digest: Digest,
}

pub struct Release {
    source: Source,
    /// Whether the user has named it.
    is_explicit: bool,
    packages: Mutex<BTreeMap<Variant, Package>>,
    /// Has the files that were downloaded or packed.
    cache: tempfile::TempDir,
}

enum Source {
    Site {
        url: String,
        checksums: BTreeMap<String, Digest>,
    },
    Directory(PathBuf),
    /// The files of this program, with the directory above its `bin`.
    Own(PathBuf),
}

impl ReleaseFlags {
    pub fn is_set(&self) -> bool {
        self.release.is_some()
    }

    #[boxed::local_future]
    pub async fn open(&self) -> Result<Release, Error> {
        let source = match (&self.release, OWN_URL) {
            (Some(url), _) if url.contains("://") => self.open_site(url).await?,
            (Some(directory), _) => self.open_directory(directory)?,
            (None, Some(url)) => match self.open_site(url).await {
                Err(Error::Connect(problem)) => {
                    output::note(format!("warning: using the files of this swarmctl: {problem}"));
                    own_files()
                }
                opened => opened?,
            },
            (None, None) => own_files(),
        };
        let cache = tempfile::tempdir().map_err(Error::at(&std::env::temp_dir()))?;
        Ok(Release { source, is_explicit: self.is_set(), packages: Mutex::default(), cache })
    }

    fn open_directory(&self, directory: &str) -> Result<Source, Error> {
        let problem = if self.release_key.is_some() {
            "a directory has no signature, so --release-key needs a URL"
        } else if !Path::new(directory).is_dir() {
            "use an https URL, or the directory that has the archives"
        } else if !has_release(directory.as_ref())? {
            "it has no release: `cargo xtask dist` writes one to target/dist"
        } else {
            return Ok(Source::Directory(directory.into()));
        };
        Err(Error::Usage(format!("invalid release {directory:?}: {problem}")))
    }

    async fn open_site(&self, url: &str) -> Result<Source, Error> {
        // The same rule as in install.sh, which allows trials on the machine itself.
        if !["https://", "http://127.0.0.1:"].iter().any(|start| url.starts_with(start)) {
            return Err(Error::Usage(format!(
                "invalid release {url:?}: use an https URL or a directory"
            )));
        }
        let pem = match (&self.release_key, OWN_KEY) {
            (Some(path), _) => read_text(path)?,
            (None, Some(key)) => key.to_owned(),
            (None, None) => {
                let problem =
                    "this swarmctl has no key to verify a release: add --release-key FILE";
                return Err(Error::Usage(problem.to_owned()));
            }
        };
        let key: PublicKey = pem
            .parse()
            .map_err(|error| Error::Usage(format!("invalid key of the release: {error}")))?;
        let url = url.trim_end_matches('/').to_owned();
        let list = download(&format!("{url}/SHA256SUMS"), TEXT_BYTES_MAX).await?;
        let signature = download(&format!("{url}/SHA256SUMS.sig"), TEXT_BYTES_MAX).await?;
        if !key.verifies(&list, &signature) {
            let key = key.id();
            return Err(Error::Failed(format!(
                "{url}/SHA256SUMS is not signed with the key {key}"
            )));
        }
        Ok(Source::Site { url, checksums: parse_checksums(&String::from_utf8_lossy(&list)) })
    }
}

fn has_release(dir: &Path) -> Result<bool, Error> {
    Ok(file_names(dir)?.iter().any(|name| name.starts_with("VERSION-")))
}

fn own_files() -> Source {
    // Without a path, the files are reported as missing. On macOS, the path can be that of a link.
    files_of(&std::env::current_exe().and_then(std::fs::canonicalize).unwrap_or_default())
}

fn files_of(program: &Path) -> Source {
    match program.parent() {
        Some(dir) if has_release(dir).unwrap_or(false) => Source::Directory(dir.to_owned()),
        Some(_) | None => Source::Own(program.ancestors().nth(2).unwrap_or(program).to_owned()),
    }
}

impl Release {
    /// The version that a machine gets. Fails if the release has no file for it, or if the release
    /// is older than the `installed` version although the user has not asked for it.
    pub(crate) async fn version(
        &self,
        variant: &Variant,
        installed: &str,
    ) -> Result<String, Error> {
        let name = format!("VERSION-{}", variant.architecture);
        let version = match &self.source {
            Source::Site { url, checksums } => {
                select(checksums.keys(), variant)?;
                let digest = checksums.get(&name).ok_or_else(|| variant.missing())?;
                let text = download_verified(&format!("{url}/{name}"), *digest).await?;
                String::from_utf8_lossy(&text).trim().to_owned()
            }
            Source::Directory(dir) => {
                select(&file_names(dir)?, variant)?;
                read_text(&dir.join(&name))?.trim().to_owned()
            }
            Source::Own(_) => this_process::version().to_owned(),
        };
        if version.is_empty() || !version.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::Failed(format!(
                "the file {name} of the release must have one word, such as 0.3.0"
            )));
        }
        if !self.is_explicit && matches!(self.source, Source::Directory(_)) {
            check_own_version(&version, this_process::version(), &variant.architecture)?;
        }
        if !self.is_explicit && release_number(&version) < release_number(installed) {
            return Err(Error::Failed(format!(
                "it has version {installed}, which is newer than {version}: use a newer swarmctl"
            )));
        }
        Ok(version)
    }

    /// The URL and the checksum with which a machine can download its file by itself.
    pub(crate) fn url(&self, variant: &Variant) -> Option<(String, Digest)> {
        let Source::Site { url, checksums } = &self.source else { return None };
        let name = select(checksums.keys(), variant).ok()?;
        Some((format!("{url}/{name}"), checksums[name]))
    }

    /// Returns the file for a machine. Only the first call for a variant takes time.
    pub(crate) async fn package(&self, variant: &Variant) -> Result<Package, Error> {
        let mut packages = self.packages.lock().await;
        if let Some(package) = packages.get(variant) {
            return Ok(package.clone());
        }
        let cached = self.cache.path().join(format!("swarmd{}", variant.suffix()));
        let package = match &self.source {
            Source::Site { .. } => {
                let (url, digest) = self.url(variant).ok_or_else(|| variant.missing())?;
                std::fs::write(&cached, download_verified(&url, digest).await?)
                    .map_err(Error::at(&cached))?;
                Package { path: cached, digest }
            }
            Source::Directory(dir) => package_in(dir, variant)?,
            Source::Own(prefix) => {
                pack_own_files(prefix, variant, &cached).await?;
                Package { digest: digest_of(&cached)?, path: cached }
            }
        };
        packages.insert(variant.clone(), package.clone());
        Ok(package)
    }
}

/// Fails if the directory of this program has a file from another build. A build for one
/// architecture leaves the files of the other one there.
fn check_own_version(version: &str, own: &str, architecture: &str) -> Result<(), Error> {
    if version == own {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "the files for {architecture} have version {version}, but this swarmctl has {own}: name \
         x86_64 and aarch64 in one build"
    )))
}

/// Parses the output of `sha256sum`, in which a `*` can precede a name.
fn parse_checksums(text: &str) -> BTreeMap<String, Digest> {
    let entry = |line: &str| {
        let (hex, name) = line.split_once(' ')?;
        let digest = Digest::from_hex(&hex.to_lowercase())?;
        Some((name.trim().trim_start_matches('*').to_owned(), digest))
    };
    text.lines().filter_map(entry).collect()
}

/// The name of the only file for a variant.
fn select<'a>(
    names: impl IntoIterator<Item = &'a String>,
    variant: &Variant,
) -> Result<&'a String, Error> {
    let suffix = variant.suffix();
    let mut found =
        names.into_iter().filter(|name| name.starts_with("swarmd") && name.ends_with(&suffix));
    match (found.next(), found.next()) {
        (Some(name), None) => Ok(name),
        (Some(first), Some(second)) => {
            Err(Error::Failed(format!("the release has both {first} and {second}: remove one")))
        }
        (None, _) => Err(variant.missing()),
    }
}

fn package_in(dir: &Path, variant: &Variant) -> Result<Package, Error> {
    let names = file_names(dir)?;
    let name = select(&names, variant)?;
    let path = dir.join(name);
    let digest = digest_of(&path)?;
    let expected = read_text(&dir.join(format!("{name}.sha256")))?.to_lowercase();
    if expected.split_whitespace().next() != Some(&digest.hex()) {
        return Err(Error::Failed(format!("{} does not match {name}.sha256", path.display())));
    }
    Ok(Package { path, digest })
}

/// Creates the archive of the installation in `prefix`, with its script `deploy/upgrade.sh`.
async fn pack_own_files(prefix: &Path, variant: &Variant, archive: &Path) -> Result<(), Error> {
    let script = prefix.join("lib/swarmd/upgrade");
    let fits = variant.architecture == std::env::consts::ARCH && variant.format() == "archive";
    if !fits || !script.exists() {
        return Err(variant.missing());
    }
    // gzip's fastest level makes the file a tenth larger, which takes less time than it saves.
    let pack = r#"sh "$0" unpack "$1" "$2.d/swarmd"; tar -cf "$2.tar" -C "$2.d" swarmd; gzip -1 < "$2.tar" > "$2""#;
    let mut shell = Command::new("sh");
    let packed = shell.args(["-ec", pack]).args([&script, prefix, archive]).output().await;
    let result = packed.map_err(Error::at(&script))?;
    if !result.status.success() {
        let problem = String::from_utf8_lossy(&result.stderr);
        return Err(Error::Failed(format!(
            "failed to pack the files of this swarmctl: {}",
            problem.trim()
        )));
    }
    Ok(())
}

/// A failure to reach the server is an [`Error::Connect`].
async fn download(url: &str, bytes_max: usize) -> Result<Vec<u8>, Error> {
    let failed = |problem: String| Error::Connect(format!("failed to download {url}: {problem}"));
    let client = registry::Client::new(registry::Options::default());
    let allows_local_addresses = true;
    let opened = client.file(url, None, allows_local_addresses).await;
    let mut file = opened.map_err(|error| failed(error.to_string()))?;
    let mut content = vec![];
    while let Some(chunk) = file.chunk().await.map_err(failed)? {
        content.extend(chunk);
        if content.len() > bytes_max {
            return Err(Error::Failed(format!("{url} is larger than {} MiB", bytes_max >> 20)));
        }
    }
    Ok(content)
}

async fn download_verified(url: &str, digest: Digest) -> Result<Vec<u8>, Error> {
    let content = download(url, PACKAGE_BYTES_MAX).await?;
    if Digest::of(&content) != digest {
        return Err(Error::Failed(format!("{url} does not match its signed checksum")));
    }
    Ok(content)
}

fn file_names(dir: &Path) -> Result<Vec<String>, Error> {
    let entries = dir.read_dir().map_err(Error::at(dir))?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
}

fn read(path: &Path, bytes_max: usize) -> Result<Vec<u8>, Error> {
    let metadata = path.metadata().map_err(Error::at(path))?;
    if !metadata.is_file() || metadata.len() > bytes_max as u64 {
        let problem =
            format!("{} is not a file of at most {} MiB", path.display(), bytes_max >> 20);
        return Err(Error::Failed(problem));
    }
    std::fs::read(path).map_err(Error::at(path))
}

fn read_text(path: &Path) -> Result<String, Error> {
    types::text_file::read(&read(path, TEXT_BYTES_MAX)?[..]).map_err(Error::at(path))
}

fn digest_of(path: &Path) -> Result<Digest, Error> {
    Ok(Digest::of(&read(path, PACKAGE_BYTES_MAX)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_machine_gets_its_file_or_the_command_that_builds_it() {
        let names = [
            "swarmd-1.0.0-x86_64.tar.gz",
            "swarmd-1.0.0-x86_64-debug.tar.gz",
            "swarmd_1.0.0_arm64.deb",
            "swarmd-1.0.0.x86_64.rpm",
        ]
        .map(str::to_owned);
        for (architecture, installation, expected) in [
            ("x86_64", Installation::Other, "swarmd-1.0.0-x86_64.tar.gz"),
            ("aarch64", Installation::Deb, "swarmd_1.0.0_arm64.deb"),
            ("x86_64", Installation::Rpm, "swarmd-1.0.0.x86_64.rpm"),
            ("aarch64", Installation::Archive, "`cargo xtask dist aarch64 --archive`"),
            ("x86_64", Installation::Deb, "`cargo xtask dist x86_64`"),
        ] {
            let variant = Variant { architecture: architecture.to_owned(), installation };
            let found =
                select(&names, &variant).map_or_else(|error| error.to_string(), String::clone);
            assert!(found.contains(expected), "{variant:?}: {found}");
        }
    }

    #[test]
    fn checksum_files_may_come_from_other_systems() {
        let dir = tempfile::tempdir().unwrap();
        let name = "swarmd-1.0.0-x86_64.tar.gz";
        std::fs::write(dir.path().join(name), "a").unwrap();
        let variant =
            Variant { architecture: "x86_64".to_owned(), installation: Installation::Archive };
        let hex = Digest::of(b"a").hex();
        for (content, is_valid) in [
            (format!("{hex}  {name}\n"), true),
            (format!("\u{feff}{} *{name}\r\n", hex.to_uppercase()), true),
            (Digest::of(b"b").hex(), false),
            (String::new(), false),
        ] {
            std::fs::write(dir.path().join(format!("{name}.sha256")), &content).unwrap();
            assert_eq!(package_in(dir.path(), &variant).is_ok(), is_valid, "{content:?}");
        }
    }

    #[tokio::test]
    async fn client_in_a_release_finds_each_architecture_of_its_own_version() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("swarmctl");
        assert!(matches!(files_of(&program), Source::Own(_)));
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("swarmd-1.0.0-aarch64.tar.gz", "");
        write("VERSION-aarch64", this_process::version());
        let release = Release {
            source: files_of(&program),
            is_explicit: false,
            packages: Mutex::default(),
            cache: tempfile::tempdir().unwrap(),
        };
        let arm = Variant { architecture: "aarch64".to_owned(), installation: Installation::Other };
        assert_eq!(release.version(&arm, "").await.unwrap(), this_process::version());

        write("VERSION-aarch64", "1.0.0+11111111");
        let error = release.version(&arm, "").await.unwrap_err().to_string();
        assert!(error.contains("in one build"), "{error}");
    }
}
