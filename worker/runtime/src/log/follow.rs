//! Follows the logs of a container as they grow, like `tail -f`.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use rustix::fs::inotify;
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;

use super::reader::Reader;
use super::record::Record;

/// Time between reads if inotify is not available.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const EVENTS_BYTES: usize = 4096;

/// Reads a log and waits for new records at its end.
#[derive(Debug)]
pub struct Follower {
    reader: Reader,
    /// An inotify instance for the directory. `None` if the limit for instances or watches is
    /// reached: often, all programs of a user share 128 instances.
    inotify: Option<AsyncFd<OwnedFd>>,
}

impl Follower {
    /// Follows the log in `dir`, which must be the directory of `reader`.
    pub fn new(dir: &Path, reader: Reader) -> io::Result<Self> {
        let inotify = match open_inotify(dir) {
            Ok(instance) => Some(crate::syscall::register_async(instance)?),
            Err(Errno::MFILE | Errno::NOSPC) => None,
            Err(errno) => return Err(errno.into()),
        };
        Ok(Self { reader, inotify })
    }

    /// Returns the next record, and waits for it if necessary. Cancel safe. It waits forever after
    /// the container's exit, so the caller must then switch to [`Self::try_next`].
    pub async fn next(&mut self) -> io::Result<Record> {
        loop {
            if let Some(record) = self.reader.next()? {
                return Ok(record);
            }
            let Some(inotify) = &self.inotify else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            // No record is missed: each write since the watch started has queued an event.
            let mut ready = inotify.readable().await?;
            // The events only wake this task, so they are discarded.
            match rustix::io::read(inotify.get_ref(), &mut [0; EVENTS_BYTES]) {
                Ok(_) => {}
                Err(Errno::AGAIN) => ready.clear_ready(),
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    /// Returns the next record, if there is one.
    pub fn try_next(&mut self) -> io::Result<Option<Record>> {
        self.reader.next()
    }

    /// Returns the reader at its current position.
    #[must_use]
    pub fn into_reader(self) -> Reader {
        self.reader
    }
}

fn open_inotify(dir: &Path) -> rustix::io::Result<OwnedFd> {
    let instance = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
    // Records are appended, rotation creates files, and the directory ends with its container.
    let events = inotify::WatchFlags::MODIFY
        | inotify::WatchFlags::CREATE
        | inotify::WatchFlags::DELETE_SELF;
    inotify::add_watch(&instance, dir, events)?;
    Ok(instance)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::writer::Writer;
    use crate::log::{LineEnd, Records, Start, Stream};
    use crate::spec::LogOptions;

    const IS_RERUN: &str = "SWARM_TEST_WITHOUT_INOTIFY";

    /// Runs a test again in a user namespace that allows no inotify instances.
    fn rerun_without_inotify(test: &str) {
        let script = r#"echo 0 > /proc/sys/user/max_inotify_instances && exec "$0" --exact "$1""#;
        let output = std::process::Command::new("unshare")
            .args(["-Ur", "sh", "-c", script])
            .arg(std::env::current_exe().unwrap())
            .arg(test)
            .env(IS_RERUN, "")
            .output()
            .unwrap();
        // A failed test exits with 101. Other codes come from `unshare` or the script.
        assert_ne!(output.status.code(), Some(101), "{output:?}");
        if !output.status.success() {
            test_machine::skip(&format!("no user namespaces: {output:?}"));
        }
    }

    #[tokio::test]
    async fn logs_are_followed_without_notifications() {
        if std::env::var_os(IS_RERUN).is_none() {
            rerun_without_inotify("log::follow::tests::logs_are_followed_without_notifications");
            return;
        }
        assert_eq!(inotify::init(inotify::CreateFlags::CLOEXEC).err(), Some(Errno::MFILE));
        let dir = tempfile::tempdir().unwrap();
        let since_ns = 0;
        let reader = Reader::open(dir.path(), Start::Oldest, since_ns).unwrap();
        let mut follower = Follower::new(dir.path(), reader).unwrap();
        let mut writer = Writer::new(dir.path().to_owned(), &LogOptions::default());
        let write = async {
            // The follower finds an empty log first.
            tokio::task::yield_now().await;
            let now_ns = 1;
            let mut records = Records::default();
            records.add(now_ns, Stream::Stdout, LineEnd::Newline, &[b"late"]);
            writer.write(now_ns, records.as_bytes());
        };
        let (next, ()) = tokio::join!(follower.next(), write);
        assert_eq!(next.unwrap().text, b"late");
    }
}
