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

/// Reads a log and waits for new records at its end.
#[derive(Debug)]
pub struct Follower {
    reader: Reader,
    /// An inotify instance for the directory. `None` if the limit for instances or watches is
    /// reached: often, all programs of a user share 128 instances.
    watch: Option<AsyncFd<OwnedFd>>,
}

impl Follower {
    /// Follows the log in `dir`, which must be the directory of `reader`.
    pub fn new(dir: &Path, reader: Reader) -> io::Result<Self> {
        let watch = match open_inotify(dir) {
            Ok(watch) => Some(crate::syscall::watch(watch)?),
            Err(Errno::MFILE | Errno::NOSPC) => None,
            Err(errno) => return Err(errno.into()),
        };
        Ok(Self { reader, watch })
    }

    /// Returns the next record, and waits for it if necessary. Cancel safe. Never returns after the
    /// container's last record: stop when the container has exited and [`Self::try_next`] returns
    /// nothing.
    pub async fn next(&mut self) -> io::Result<Record> {
        loop {
            if let Some(record) = self.reader.next()? {
                return Ok(record);
            }
            let Some(watch) = &self.watch else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            // No record is missed: each write since the watch started has queued an event.
            let mut ready = watch.readable().await?;
            let mut events = [0; 4096];
            match rustix::io::read(watch.get_ref(), &mut events) {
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
    let watch = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
    let events = inotify::WatchFlags::MODIFY
        | inotify::WatchFlags::CREATE
        | inotify::WatchFlags::DELETE_SELF;
    inotify::add_watch(&watch, dir, events)?;
    Ok(watch)
}

#[cfg(test)]
mod tests {
    use super::super::{Records, Start, Stream, writer::Writer};
    use super::*;
    use crate::spec::LogOptions;

    /// The test runs itself again in a user namespace that allows no inotify instances.
    #[tokio::test]
    async fn logs_are_followed_without_notifications() {
        const INSIDE: &str = "SWARM_TEST_WITHOUT_INOTIFY";
        if std::env::var_os(INSIDE).is_none() {
            let name = "log::follow::tests::logs_are_followed_without_notifications";
            let script = "echo 0 > /proc/sys/user/max_inotify_instances || exit 77
                exec \"$0\" --exact \"$1\"";
            let output = std::process::Command::new("unshare")
                .args(["-Ur", "sh", "-c", script])
                .arg(std::env::current_exe().unwrap())
                .arg(name)
                .env(INSIDE, "")
                .output();
            match output {
                Ok(output) if output.status.success() => {}
                // A failed test exits with 101. Other codes come from `unshare` or the script.
                Ok(output) if output.status.code() != Some(101) => {
                    println!("skipped: no user namespaces: {output:?}");
                }
                failed => panic!("{failed:?}"),
            }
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
            records.add(now_ns, Stream::Stdout, crate::log::LineEnd::Newline, &[b"late"]);
            writer.write(now_ns, records.as_bytes());
        };
        let (next, ()) = tokio::join!(follower.next(), write);
        assert_eq!(next.unwrap().text, b"late");
    }
}
