//! Runs lego, with which a manager orders certificates by DNS. Its variables and files reach it
//! like the secrets of a task. It only writes the public certificate, to a directory that is removed
//! with the container.

use std::io::Read as _;
use std::path::Path;

use background::blocking;
use runtime::secrets::{ContainerSecrets, MountTarget, SecretMount};
use runtime::{ContentFile, ExecEvent, ExecProcess, Runtime};
use types::certificate::{LEGO_DIR, LEGO_FILES_DIR, LegoCall, LegoOutcome};
use zeroize::Zeroizing;

use crate::{Access, Error, Tools, bind, confined_spec, failed};

/// The length of the end of the output that is kept.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
/// Managers accept less than this, so they reject a truncated chain.
const CHAIN_BYTES_MAX: u64 = 64 << 10;

impl Tools {
    /// Runs lego to its end. Dropping the future stops it.
    #[boxed::future]
    pub async fn run_lego(&self, call: LegoCall) -> Result<LegoOutcome, Error> {
        let runtime = self.runtime().await?.clone();
        let (_name, image) = self.image(&call.image).await?;
        let pinned_name = self.pin_image(&call.image).await?;
        let guard = self.guard().await?;
        let dir = guard.files_dir().to_owned();
        files::create_private_dir(&dir)
            .map_err(files::failed_to("create", &dir))
            .map_err(failed)?;
        let mut spec = confined_spec();
        self.add_image(&mut spec, &image, "lego")?;
        spec.args.extend(call.args.iter().cloned());
        spec.mounts.push(bind(&dir, LEGO_DIR, Access::Write));
        let chain_path = dir.join(&call.chain_file);
        let secrets = blocking(move || secrets_of(&runtime, &call)).await?;
        let (guard, _container, process) = self.start(spec, secrets, guard).await?;
        let (code, output) = read_output(process).await?;
        let chain = blocking(move || read_chain(&chain_path)).await;
        drop(guard);
        Ok(LegoOutcome { image: pinned_name, code, output, chain: chain.unwrap_or_default() })
    }
}

fn secrets_of(runtime: &Runtime, call: &LegoCall) -> Result<ContainerSecrets, Error> {
    let env = call.variables.iter().map(|(name, value)| {
        Zeroizing::new(format!("{name}={}", String::from_utf8_lossy(value.bytes())))
    });
    let contents = call.files.iter().map(|(path, content)| ContentFile {
        path: path.clone(),
        uid: 0,
        gid: 0,
        mode: 0o400,
        data: content.bytes(),
    });
    let mount = runtime.content_mount(&contents.collect::<Vec<_>>()).map_err(failed)?;
    let target = MountTarget::Directory(LEGO_FILES_DIR.to_owned());
    Ok(ContainerSecrets { env: env.collect(), mounts: vec![SecretMount { mount, target }] })
}

/// Waits for the exit code, and returns it with the end of both streams of output.
async fn read_output(mut process: ExecProcess) -> Result<(i32, String), Error> {
    let mut output = Zeroizing::new(Vec::<u8>::new());
    loop {
        match process.next().await.map_err(failed)? {
            ExecEvent::Output(bytes) | ExecEvent::Errors(bytes) => {
                output.extend_from_slice(&bytes);
                let excess = output.len().saturating_sub(OUTPUT_BYTES_MAX);
                output.drain(..excess);
            }
            ExecEvent::Exited(code) => {
                return Ok((code, String::from_utf8_lossy(&output).into_owned()));
            }
            ExecEvent::InputWritten => {}
            ExecEvent::Disconnected => {
                return Err(Error("the program in the image prints too much".to_owned()));
            }
        }
    }
}

/// `None` unless the program has left a regular file. Opening a pipe would block forever.
fn read_chain(path: &Path) -> Option<Vec<u8>> {
    if !std::fs::symlink_metadata(path).ok()?.is_file() {
        return None;
    }
    let mut chain = vec![];
    std::fs::File::open(path).ok()?.take(CHAIN_BYTES_MAX).read_to_end(&mut chain).ok()?;
    Some(chain)
}
