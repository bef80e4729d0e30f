//! A real S3 server and a registry with an image of the real restic, on the hub of a lab.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use serde_json::json;

use crate::clients::Client;
use crate::debian::Debian;
use crate::image::write_image;
use crate::layer::{Layer, LayerFiles};
use crate::registry::{LabRegistry, Settings};
use crate::server::Server;
use crate::{Lab, applications, eventually};

const PORT: u16 = 9000;
const LOADER: &str = if cfg!(target_arch = "aarch64") {
    "lib/ld-linux-aarch64.so.1"
} else {
    "lib64/ld-linux-x86-64.so.2"
};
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
    minio: PathBuf,
    endpoint: SocketAddr,
    server: Option<Server>,
    registry: LabRegistry,
}

impl Storage {
    /// `None` if the programs cannot be installed, after printing why the test is skipped.
    pub fn start(lab: &Lab) -> Result<Option<Self>> {
        let (Some(restic), Some(minio)) = (Client::Restic.install(), Client::Minio.install())
        else {
            return Ok(None);
        };
        let dir = lab.dir().join("root");
        // MinIO takes each directory for a bucket.
        std::fs::create_dir_all(dir.join("s3/acme"))?;
        let variables =
            format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n");
        std::fs::write(dir.join("s3.env"), variables)?;
        // Packing takes seconds, so the archive is kept beside the program.
        let archive = restic.with_extension("tar");
        if !archive.exists() {
            let partial = archive.with_extension(lab.dir().file_name().unwrap_or_default());
            // The program uses no library, but names the loader of the C library.
            let mut files = LayerFiles::default();
            files.add_file(LOADER, 0o755, &std::fs::read(Path::new("/").join(LOADER))?)?;
            write_restic_image(&restic, &[], files, &partial)?;
            std::fs::rename(partial, &archive)?;
        }
        let registry = LabRegistry::start(lab, Settings::default())?;
        let endpoint = SocketAddr::new(lab.outside_addresses()[0], PORT);
        let mut storage = Self {
            address: format!("s3:http://{endpoint}/acme"),
            image: registry.add("restic:1", &archive)?,
            dir,
            restic,
            minio,
            endpoint,
            server: None,
            registry,
        };
        storage.resume(lab)?;
        Ok(Some(storage))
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
        let command = format!(
            "HOME=$PWD MINIO_ROOT_USER={ACCESS_KEY} MINIO_ROOT_PASSWORD={SECRET_KEY} MINIO_BROWSER=off \
             MINIO_UPDATE=off {} server --quiet --address {} s3",
            self.minio.display(),
            self.endpoint
        );
        self.server = Some(lab.outside(|| Server::start(&self.dir, "minio", &command))?);
        lab.outside(|| {
            eventually("the S3 server", || Ok(TcpStream::connect(self.endpoint).is_ok()))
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
