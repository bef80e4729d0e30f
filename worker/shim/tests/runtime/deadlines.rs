//! The deadlines that a shim enforces without its daemon: the limit of a pause, and the lease after
//! which another node may take over a task.

use std::time::{Duration, Instant};

use runtime::boot_time_ms;
use runtime::control::Phase;
use test_machine::{until, with_timeout};

use crate::harness::{Host, exec_script};

const HOUR_MS: u64 = 3_600_000;

/// A pause without a limit ends after a default time. A shim that ignored the limit would therefore
/// end the pause of the first container before that of the second one.
#[tokio::test]
async fn shim_ends_a_pause_at_its_limit() {
    let Some(host) = Host::new() else { return };
    let spec = host.command(&["sleep", "1000"]);
    let first = host.start("first", &spec).await;
    let second = host.start("second", &spec).await;
    first.hold(Some(Duration::from_millis(HOUR_MS))).await.unwrap();
    let start = Instant::now();
    second.hold(Some(Duration::from_secs(2))).await.unwrap();
    until("the end of the pause", async || !second.is_held()).await;
    assert!(start.elapsed() > Duration::from_secs(1), "the pause has ended early");
    assert_eq!(exec_script(&second, "exit 7").await.code, 7, "the container runs again");
    assert!(first.is_held());
    first.release().await.unwrap();
}

#[tokio::test]
async fn shim_kills_a_container_at_the_end_of_its_lease() {
    let Some(host) = Host::new() else { return };
    for (id, is_paused) in [("running", false), ("paused", true)] {
        let container = host.start(id, &host.command(&["sleep", "1000"])).await;
        container.renew_lease(Some(boot_time_ms() + HOUR_MS)).await.unwrap();
        assert_eq!(container.phase().await.unwrap(), Phase::Running);
        container.set_paused(is_paused).await.unwrap();
        let end_ms = boot_time_ms() + 300;
        container.limit_lease(end_ms).await.unwrap();
        // Only a renewal extends a lease. On a slow machine, the container has already ended.
        drop(container.limit_lease(end_ms + HOUR_MS).await);
        let status = with_timeout(container.wait()).await.unwrap();
        assert_eq!(status.signal, Some(libc::SIGKILL), "{id}");
        assert!(boot_time_ms() >= end_ms, "{id}: the lease has ended early");
    }
}
