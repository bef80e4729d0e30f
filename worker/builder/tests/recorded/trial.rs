//! Helpers for tests that bring their own Dockerfile instead of a recorded case.

use std::path::Path;

use archive::{Kind, TarReader};
use image::ImageId;
use swarm_builder::BuildRequest;

use crate::Node;
use crate::client::CaseClient;

pub(crate) fn request(dockerfile: &str) -> BuildRequest {
    BuildRequest { dockerfile: dockerfile.into(), ..BuildRequest::default() }
}

impl CaseClient {
    pub(crate) fn output_text(&self) -> String {
        String::from_utf8_lossy(&self.output.lock()).into_owned()
    }
}

impl Node {
    /// Builds an image. The text of an error also contains the output of the programs.
    pub(crate) async fn build(
        &self,
        request: BuildRequest,
        client: &CaseClient,
    ) -> Result<ImageId, String> {
        match self.builder.build(request, client).await {
            Ok(built) => Ok(built.image.unwrap()),
            Err(error) => Err(format!("{}\n{}", failure::chain(&error), client.output_text())),
        }
    }

    /// The regular files of an image as `PATH MODE UID:GID TEXT`, with up to 100 bytes of text.
    /// Omits `/bin` and `/etc`, which have the files of the base image.
    pub(crate) fn files(&self, image: ImageId) -> Vec<String> {
        let mut archive = Vec::new();
        let mut files = Vec::new();
        self.builder.write_files(image, &mut archive).unwrap();
        let mut tar = TarReader::new(&archive[..], "the image");
        while let Some(entry) = tar.next_entry().unwrap() {
            let path = String::from_utf8(entry.path).unwrap();
            if entry.kind == Kind::File && !path.starts_with("bin/") && !path.starts_with("etc/") {
                let mut text = [0; 100];
                let length = tar.read_part(&mut text).unwrap();
                let text = String::from_utf8_lossy(&text[..length]);
                let access = format!("{:o} {}:{}", entry.mode, entry.uid, entry.gid);
                files.push(format!("{path} {access} {}", text.trim()));
            }
        }
        files.sort_unstable();
        files
    }
}

/// Runs a script in a directory, and returns its output.
pub(crate) fn shell(directory: &Path, script: &str) -> String {
    let mut command = std::process::Command::new("sh");
    command.args(["-ec", script]).current_dir(directory);
    test_machine::run(command.env("GIT_CONFIG_GLOBAL", "/dev/null")).unwrap().trim().to_owned()
}
