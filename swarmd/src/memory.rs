//! Memory settings of the daemon: small when idle, and never swapped, because it contains keys.
#![allow(
    unsafe_code,
    reason = "allocator and memory are set up by calls into the C library"
)]

use std::time::Duration;

/// Number of allocator arenas. More are faster with many threads, but each keeps its own free
/// memory.
const ARENAS_MAX: libc::c_int = 2;
/// Free memory at the top of an arena, in bytes, above which it is returned to the system.
const TRIM_THRESHOLD: libc::c_int = 4 << 20;
/// Size in bytes from which freed allocations are returned to the system immediately. It is above the
/// buffers of streams, whose pages the kernel would otherwise clear for each chunk.
const MMAP_THRESHOLD: libc::c_int = 2 << 20;

/// The daemon is idle after a period in which it has used less than this processor time.
const IDLE_PERIOD: Duration = Duration::from_secs(2);
const IDLE_TIME_MAX: Duration = Duration::from_millis(20);

/// Work that touches fewer new pages is not worth a release.
const FAULTS_MIN: libc::c_long = 1000;

/// Configures the allocator. Must be called before other threads start.
pub fn tune_allocator() {
    let settings = [
        (libc::M_ARENA_MAX, ARENAS_MAX),
        (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD),
        (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD),
    ];
    for (parameter, value) in settings {
        // SAFETY: mallopt changes only the allocator's own settings, under its own lock. It returns
        // 0 for a parameter it does not know, which leaves the default in force.
        unsafe { libc::mallopt(parameter, value) };
    }
}

/// Returns memory to the system after the start, and after each burst of work. Never returns.
pub async fn release_when_idle() {
    let (mut time_before, mut faults_at_release) = (Duration::ZERO, 0);
    loop {
        tokio::time::sleep(IDLE_PERIOD).await;
        let (time, faults) = usage();
        if time.saturating_sub(time_before) < IDLE_TIME_MAX
            && faults - faults_at_release > FAULTS_MIN
        {
            drop(tokio::task::spawn_blocking(release).await);
            faults_at_release = faults;
        }
        time_before = time;
    }
}

/// Processor time and page faults of this process.
fn usage() -> (Duration, libc::c_long) {
    // SAFETY: the struct only has numbers, and the call only writes to it.
    let usage = unsafe {
        let mut usage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    let micros = [usage.ru_utime, usage.ru_stime].map(|it| it.tv_sec * 1_000_000 + it.tv_usec);
    (
        Duration::from_micros(micros.iter().sum::<i64>().unsigned_abs()),
        usage.ru_minflt,
    )
}

/// Code that has run once would stay locked forever. Now it remains in the page cache, from which the kernel can
/// drop it, and the next use locks it again. Kernels before 5.18 ignore this.
fn release() {
    unsafe extern "C" {
        static __executable_start: u8;
        static _etext: u8;
    }
    let (start, end) = (&raw const __executable_start, &raw const _etext);
    let length = (end.addr() - start.addr()) & !(rustix::param::page_size() - 1);
    // SAFETY: the linker puts only read-only pages between these symbols, so they equal the file from which they
    // return. Trimming only affects free memory.
    unsafe {
        libc::malloc_trim(0);
        libc::madvise(start.cast_mut().cast(), length, libc::MADV_DONTNEED_LOCKED);
    }
}

/// Locks current and future memory of this process. Pages are locked when they are first used, so
/// this does not increase memory usage.
///
/// # Errors
/// If the process lacks the permission. With a limit on locked memory this is skipped, because
/// later allocations would fail.
pub fn lock() -> std::io::Result<()> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock);
    let is_exempt = rustix::thread::capabilities(None).is_ok_and(|sets| {
        sets.effective
            .contains(rustix::thread::CapabilitySet::IPC_LOCK)
    });
    if limit.current.is_some() && !is_exempt {
        return Err(std::io::Error::other(
            "there is a limit on locked memory (LimitMEMLOCK=infinity lifts it)",
        ));
    }
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT;
    // SAFETY: mlockall takes flags only and changes nothing that the program can see.
    match unsafe { libc::mlockall(flags) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}
