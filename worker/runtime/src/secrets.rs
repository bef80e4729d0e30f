//! Secrets of a container, which are never written to disk.
//!
//! The daemon sends three parts to the shim's standard input, which is a socket: the length of the
//! header (4 bytes, little-endian), the header as JSON, and the environment variables, each
//! terminated by a NUL. The descriptors of the mounts accompany the length.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Maximum number of secret mounts per container, whose descriptors must fit into one message.
pub const MOUNTS_MAX: usize = 4;

/// Maximum size of the header in bytes; it contains two paths per file.
const HEADER_BYTES_MAX: u32 = 1 << 20;
/// Maximum size of the variables in bytes; the kernel accepts some megabytes.
const ENV_BYTES_MAX: u64 = 8 << 20;

#[derive(Debug, Default)]
pub struct ContainerSecrets {
    /// `NAME=value` pairs, added to those of the specification.
    pub env: Vec<Zeroizing<String>>,
    /// In-memory file systems, attached in this order after all other mounts.
    pub mounts: Vec<SecretMount>,
}

/// A detached mount of an in-memory file system with secrets, and where the container sees it.
#[derive(Debug)]
pub struct SecretMount {
    pub mount: OwnedFd,
    pub target: MountTarget,
}

/// Where the container sees a [`SecretMount`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MountTarget {
    /// The whole file system at this directory.
    Directory(String),
    /// Single files, each as its path in the file system and its absolute path in the container.
    Files(Vec<(String, String)>),
}

#[derive(Serialize, Deserialize)]
struct Header {
    env_bytes: u64,
    /// One for each descriptor, in the same order.
    targets: Vec<MountTarget>,
}

impl ContainerSecrets {
    /// Sends the secrets. Can block until the receiver reads them.
    pub fn send(&self, mut socket: impl AsFd + Write) -> io::Result<()> {
        // Each variable is followed by a NUL.
        let env_bytes = self.env.iter().map(|variable| variable.len() as u64 + 1).sum();
        let targets = self.mounts.iter().map(|secret| secret.target.clone()).collect();
        let header = serde_json::to_vec(&Header { env_bytes, targets })?;
        let fits = env_bytes <= ENV_BYTES_MAX && self.mounts.len() <= MOUNTS_MAX;
        let prefix = match u32::try_from(header.len()) {
            Ok(header_len) if fits && header_len <= HEADER_BYTES_MAX => header_len.to_le_bytes(),
            Ok(_) | Err(_) => return Err(io::Error::other("too many secrets for one container")),
        };
        let fds: Vec<_> = self.mounts.iter().map(|secret| secret.mount.as_fd()).collect();
        if fd_socket::send(&socket, &prefix, &fds)? != prefix.len() {
            return Err(io::ErrorKind::WriteZero.into());
        }
        socket.write_all(&header)?;
        for variable in &self.env {
            socket.write_all(variable.as_bytes())?;
            socket.write_all(&[0])?;
        }
        Ok(())
    }

    /// Receives the secrets sent by [`Self::send`].
    pub(crate) fn receive(mut socket: impl AsFd + Read) -> io::Result<Self> {
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        let mut prefix = [0; 4];
        let mut fds = vec![];
        if fd_socket::receive(&socket, &mut prefix, &mut fds)? != prefix.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let header_len = u32::from_le_bytes(prefix);
        if header_len > HEADER_BYTES_MAX {
            return Err(invalid("the header is too long"));
        }
        let mut header = vec![0; header_len as usize];
        socket.read_exact(&mut header)?;
        let Header { env_bytes, targets } = serde_json::from_slice(&header)?;
        if env_bytes > ENV_BYTES_MAX || targets.len() != fds.len() {
            return Err(invalid("the header does not match the content"));
        }
        let env_len = usize::try_from(env_bytes).map_err(|_| invalid("too many variables"))?;
        let mut bytes = Zeroizing::new(vec![0; env_len]);
        socket.read_exact(&mut bytes)?;
        let mut env = vec![];
        for variable in bytes.split(|byte| *byte == 0).filter(|variable| !variable.is_empty()) {
            let text = std::str::from_utf8(variable)
                .map_err(|_| invalid("a variable is not valid UTF-8"))?;
            env.push(Zeroizing::new(text.to_owned()));
        }
        let mounts =
            fds.into_iter().zip(targets).map(|(mount, target)| SecretMount { mount, target });
        Ok(Self { env, mounts: mounts.collect() })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn secrets_roundtrip() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        // Any descriptor can stand in for a mount. Its content shows that the same one arrives.
        let file = tempfile::tempfile().unwrap();
        (&file).write_all(b"inside").unwrap();
        let target = MountTarget::Files(vec![("0".into(), "/etc/x".into())]);
        let sent = ContainerSecrets {
            // More than the buffer of a socket.
            env: vec![
                Zeroizing::new("A=b".into()),
                Zeroizing::new(format!("B={}", "x".repeat(1 << 20))),
            ],
            mounts: vec![SecretMount { mount: file.into(), target: target.clone() }],
        };
        let receiver = std::thread::spawn(move || ContainerSecrets::receive(theirs).unwrap());
        sent.send(&ours).unwrap();
        let mut received = receiver.join().unwrap();
        assert_eq!(received.env, sent.env);
        assert_eq!(received.mounts[0].target, target);
        let mut file = std::fs::File::from(received.mounts.remove(0).mount);
        let mut text = String::new();
        io::Seek::rewind(&mut file).unwrap();
        file.read_to_string(&mut text).unwrap();
        assert_eq!(text, "inside");
    }

    #[test]
    fn empty_secrets_arrive_but_a_closed_socket_is_an_error() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ContainerSecrets::default().send(&ours).unwrap();
        assert!(ContainerSecrets::receive(&theirs).unwrap().mounts.is_empty());
        drop(ours);
        assert!(ContainerSecrets::receive(theirs).is_err(), "the sender has closed the socket");
    }
}
