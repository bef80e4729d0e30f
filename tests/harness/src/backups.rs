//! A directory or a real S3 server for backups, and a registry with an image of the real restic.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::clients::Client;
use crate::debian::Debian;
use crate::image::write_image;
use crate::layer::{Layer, LayerFiles};
use crate::registry::{LabRegistry, Settings};
use crate::server::Server;
use crate::{Lab, applications, eventually, run};

const PORT: u16 = 9000;
pub const ACCESS_KEY: &str = "backups";
/// No log, argument or disk of a node may contain it.
pub const SECRET_KEY: &str = "credential-of-the-bucket";

pub struct Storage {
    /// The address for `backup setup`.
    pub address: String,
    pub image: String,
    /// Has `s3.env`, and `backup.key` after the first `backup setup`.
    pub dir: PathBuf,
    /// The program in the image.
    pub restic: PathBuf,
    server: Option<Server>,
    /// A lab can only have one registry, so tests add their own images to this one.
    pub registry: LabRegistry,
}

impl Storage {
    /// A directory that all nodes see, with Debian's restic. `None` if that cannot be installed,
    /// after printing why the test is skipped.
    pub fn in_directory(lab: &Lab) -> Result<Option<Self>> {
        let Some(restic) = Client::DebianRestic.install() else { return Ok(None) };
        let repositories = lab.dir().join("repositories");
        std::fs::create_dir(&repositories)?;
        Self::new(lab, restic, repositories.display().to_string()).map(Some)
    }

    /// Like [`Self::in_directory`], with an S3 server and the version of restic that the official
    /// image has. Both need micromamba, so this is only for slow tests.
    pub fn start(lab: &Lab) -> Result<Option<Self>> {
        let (Some(restic), Some(_)) = (Client::Restic.install(), Client::Minio.install()) else {
            return Ok(None);
        };
        let mut storage = Self::new(lab, restic, format!("s3:http://{}/acme", endpoint(lab)))?;
        // MinIO takes each directory for a bucket.
        std::fs::create_dir_all(storage.dir.join("s3/acme"))?;
        storage.resume(lab)?;
        Ok(Some(storage))
    }

    fn new(lab: &Lab, restic: PathBuf, address: String) -> Result<Self> {
        let dir = lab.dir().join("root");
        std::fs::create_dir_all(&dir)?;
        let variables =
            format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n");
        std::fs::write(dir.join("s3.env"), variables)?;
        let archive = image_archive(&restic, lab.dir())?;
        let registry = LabRegistry::start(lab, Settings::default())?;
        let image = registry.add("restic:1", &archive)?;
        Ok(Self { address, image, dir, restic, server: None, registry })
    }

    /// Changes to a larger image that has the client of OpenSSH, like the official one.
    pub fn add_ssh_to_image(&mut self, debian: &Debian) -> Result<()> {
        let mut files = LayerFiles::default();
        for package in debian.packages(&["openssh-client"])? {
            files.add_package(&package)?;
        }
        let archive = self.dir.join("with-ssh.tar");
        write_restic_image(
            &self.restic,
            &[&applications::base(&debian.base()?)?],
            files,
            &archive,
        )?;
        self.image = self.registry.add("restic:ssh", &archive)?;
        Ok(())
    }

    /// Starts the S3 server, with the data that it had.
    pub fn resume(&mut self, lab: &Lab) -> Result<()> {
        let minio = Client::Minio.install().context("the S3 server is missing")?;
        let command = format!(
            "HOME=$PWD MINIO_ROOT_USER={ACCESS_KEY} MINIO_ROOT_PASSWORD={SECRET_KEY} MINIO_BROWSER=off \
             MINIO_UPDATE=off {} server --quiet --address {} s3",
            minio.display(),
            endpoint(lab)
        );
        self.server = Some(lab.outside(|| Server::start(&self.dir, "minio", &command))?);
        lab.outside(|| {
            eventually("the S3 server", || Ok(TcpStream::connect(endpoint(lab)).is_ok()))
        })
    }

    pub fn stop(&mut self) {
        self.server = None;
    }

    /// The flags of `backup setup` and `restore --from`.
    #[must_use]
    pub fn flags(&self) -> String {
        let dir = self.dir.display();
        format!("--key-file {dir}/backup.key --env-file {dir}/s3.env --image {}", self.image)
    }

    /// Lets the first node set up backups here.
    pub fn set_up(&self, lab: &Lab) -> Result<String> {
        lab.node(0).try_run(&format!("backup setup {} {}", self.address, self.flags()))
    }

    /// A command of restic that runs on the hub, with the credentials but without a password.
    #[must_use]
    pub fn command(&self, lab: &Lab, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", lab.hub().path())).arg(program).current_dir(&self.dir);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", &self.dir);
        command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        command
    }
}

/// The archive of the image `restic:1` with this program. `test_dir` has a name that no other test has.
pub fn image_archive(restic: &Path, test_dir: &Path) -> Result<PathBuf> {
    // Packing takes seconds, so the archive is kept beside the program.
    let archive = restic.with_extension("tar");
    if !archive.exists() {
        let partial = archive.with_extension(test_dir.file_name().unwrap_or_default());
        write_restic_image(restic, &[], c_library()?, &partial)?;
        std::fs::rename(partial, &archive)?;
    }
    Ok(archive)
}

fn endpoint(lab: &Lab) -> SocketAddr {
    SocketAddr::new(lab.outside_addresses()[0], PORT)
}

/// The C library of this host and its loader. Like `true`, restic and lego need no other library.
pub(crate) fn c_library() -> Result<LayerFiles> {
    let mut files = LayerFiles::default();
    let listed = run(Command::new("ldd").arg("/bin/true"))?;
    for path in listed.split_whitespace().filter_map(|word| word.strip_prefix('/')) {
        files.add_file(path, 0o755, &std::fs::read(Path::new("/").join(path))?)?;
    }
    Ok(files)
}

/// Writes an image whose last layer has `files` and restic.
fn write_restic_image(
    restic: &Path,
    lower: &[&Layer],
    mut files: LayerFiles,
    output: &Path,
) -> Result<()> {
    files.add_file("usr/bin/restic", 0o755, &std::fs::read(restic)?)?;
    let settings = json!({ "Entrypoint": ["/usr/bin/restic"] });
    write_image("restic:1", &settings, &[lower, &[&files.finish()?]].concat(), output)
}
