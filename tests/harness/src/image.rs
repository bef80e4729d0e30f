//! Creates OCI image archives.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use test_machine::busybox;

use crate::layer::{Layer, LayerFiles, ROOT_UID};

/// Port the example service listens on.
pub const WEB_PORT: u16 = 8080;
const WEB_COMMAND: &[&str] = &["/bin/web"];

const CHECK_INTERVAL_NS: u64 = 200_000_000;
const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// An image with one static program.
pub struct ImageRecipe<'a> {
    /// `name:tag`.
    pub name: &'a str,
    /// The static program, stored as `/bin/<its file name>`.
    pub program: &'a Path,
    /// The default command of its containers.
    pub command: &'a [&'a str],
    /// `NAME=value`.
    pub env: &'a [&'a str],
    /// Health check command; none if empty.
    pub check: &'a [&'a str],
}

impl ImageRecipe<'static> {
    /// The image `busybox:1`, whose containers run until they are stopped.
    #[must_use]
    pub fn busybox() -> Self {
        Self {
            name: "busybox:1",
            program: Path::new(busybox::PROGRAM),
            command: &[busybox::PROGRAM, "sleep", "1000"],
            env: &[],
            check: &[],
        }
    }
}

/// Writes an archive with the image that `recipe` describes.
pub fn write_archive(recipe: &ImageRecipe<'_>, output: &Path) -> Result<()> {
    let mut settings = settings_for(recipe.command);
    settings["Env"] = json!(recipe.env);
    if !recipe.check.is_empty() {
        let command: Vec<&str> = ["CMD"].iter().chain(recipe.check).copied().collect();
        settings["Healthcheck"] = json!({ "Test": command, "Interval": CHECK_INTERVAL_NS });
    }
    write_image(recipe.name, &settings, &[&program_layer(recipe.program)?], output)
}

/// Writes an archive with this version of the example service. `program` must be named `web`.
pub fn write_example_image(program: &Path, version: &str, output: &Path) -> Result<()> {
    let recipe = ImageRecipe {
        name: &format!("web:{version}"),
        program,
        command: WEB_COMMAND,
        env: &[&format!("VERSION={version}"), &format!("PORT={WEB_PORT}")],
        check: &[],
    };
    write_archive(&recipe, output)
}

/// The `config` object of an image configuration that runs `command`.
fn settings_for(command: &[&str]) -> Value {
    json!({ "Cmd": command, "WorkingDir": "/" })
}

/// Writes an archive whose image has the tar files `layers`, and above them `program`, which must
/// be named `web`. Also writes a compressed copy of each tar file, at the path from [`packed`].
pub fn write_layers(name: &str, layers: &[PathBuf], program: &Path, output: &Path) -> Result<()> {
    let mut packed_layers = Vec::new();
    for path in layers {
        let layer = Layer::pack(&std::fs::read(path)?)?;
        std::fs::write(packed(path), &layer.packed)?;
        packed_layers.push(layer);
    }
    packed_layers.push(program_layer(program)?);
    let layer_refs: Vec<&Layer> = packed_layers.iter().collect();
    write_image(name, &settings_for(WEB_COMMAND), &layer_refs, output)
}

/// The path of the compressed copy that [`write_layers`] makes of a tar file.
#[must_use]
pub fn packed(layer: &Path) -> PathBuf {
    layer.with_extension("tar.gz")
}

/// Writes an archive whose image has these layers, the lowest one first. `settings` is the `config`
/// object of the image configuration.
pub fn write_image(name: &str, settings: &Value, layers: &[&Layer], output: &Path) -> Result<()> {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let diff_ids: Vec<&str> = layers.iter().map(|layer| &*layer.diff_id).collect();
    let config = serde_json::to_vec(&json!({
        "architecture": architecture,
        "os": "linux",
        "config": settings,
        "rootfs": { "type": "layers", "diff_ids": diff_ids },
        "history": [],
    }))?;
    let layer_descriptors = layers.iter().map(|layer| {
        let media_type = "application/vnd.oci.image.layer.v1.tar+gzip";
        descriptor(media_type, &layer.packed)
    });
    let manifest = serde_json::to_vec(&json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_MEDIA_TYPE,
        "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
        "layers": layer_descriptors.collect::<Vec<_>>(),
    }))?;
    let mut entry = descriptor(MANIFEST_MEDIA_TYPE, &manifest);
    entry["annotations"] = json!({
        "io.containerd.image.name": name,
        "org.opencontainers.image.ref.name": name,
    });
    let index = serde_json::to_vec(&json!({ "schemaVersion": 2, "manifests": [entry] }))?;

    let file =
        std::fs::File::create(output).with_context(|| format!("making {}", output.display()))?;
    let mut archive = tar::Builder::new(file);
    let mut add = |path: &str, bytes: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, path, bytes)
    };
    add("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
    add("index.json", &index)?;
    let layer_blobs = layers.iter().map(|layer| &layer.packed);
    for blob in [&manifest, &config].into_iter().chain(layer_blobs) {
        add(&format!("blobs/{}", digest(blob).replace(':', "/")), blob)?;
    }
    archive.finish()?;
    Ok(())
}

/// A layer with the program in `/bin`, an empty `/tmp`, and `/etc/passwd`.
fn program_layer(program: &Path) -> Result<Layer> {
    let bytes = std::fs::read(program).with_context(|| format!("reading {}", program.display()))?;
    let name = program.file_name().context("a program has a file name")?.to_string_lossy();
    let mut files = LayerFiles::default();
    for dir in ["bin/", "tmp/", "etc/"] {
        files.add_dir(dir, 0o755, ROOT_UID)?;
    }
    files.add_file(&format!("bin/{name}"), 0o755, &bytes)?;
    let passwd = "root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n";
    files.add_file("etc/passwd", 0o644, passwd.as_bytes())?;
    files.finish()
}

fn descriptor(media_type: &str, bytes: &[u8]) -> Value {
    json!({ "mediaType": media_type, "digest": digest(bytes), "size": bytes.len() })
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    let hash = Sha256::digest(bytes);
    let hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}
