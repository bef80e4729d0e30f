//! Memory settings of the daemon: small when idle, and never swapped, because it contains keys.
#![allow(unsafe_code, reason = "allocator and memory are set up by calls into the C library")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::time::Duration;

use this_process::trim_heap;

/// Number of allocator arenas. More are faster with many threads, but each keeps its own free
/// memory.
const ARENAS_MAX: libc::c_int = 2;
/// Free memory at the top of an arena, in bytes, above which it is returned to the system.
const TRIM_THRESHOLD: libc::c_int = 4 << 20;
/// Size in bytes from which freed allocations are returned to the system immediately. The buffers
/// of streams must stay below it, or the kernel would clear new pages for each chunk.
const MMAP_THRESHOLD: libc::c_int = 2 << 20;
/// Bytes by which the heap grows beyond a request. `calloc` clears this padding too, which makes it
/// resident. With glibc's default, the empty histograms of the database library sled cost 5 MiB.
const TOP_PAD: libc::c_int = 0;

const IDLE_PERIOD: Duration = Duration::from_secs(2);
/// The daemon is idle after a period in which it has used less than this processor time.
const IDLE_CPU_TIME_MAX: Duration = Duration::from_millis(20);
/// Memory is returned after the first idle period and again after the fourth, because small
/// follow-up work, such as a check of the networks, comes seconds after a burst.
const RELEASE_PERIODS: [u32; 2] = [1, 4];
/// A daemon that is never idle trims its heap after this many periods. It would otherwise keep the
/// peak of rare work, such as the rotation of the key of its Raft log.
const BUSY_PERIODS_MAX: u32 = 15;

/// Work that causes fewer page faults has not used enough new memory to be worth a release.
const BURST_FAULTS_MIN: libc::c_long = 1000;

/// Zeroed blocks of at least this size only use memory for the pages that are written.
const SPARSE_BYTES_MIN: usize = 512 << 10;

#[global_allocator]
static ALLOCATOR: SparseZeroes = SparseZeroes;

/// The allocator of the C library, but large zeroed blocks start without resident pages. The library
/// writes the zeros when it reuses free memory. sled's almost empty page tables would then cost 6 MiB
/// more after a key rotation than before it.
struct SparseZeroes;

// SAFETY: all blocks come from `System`, and go back to it.
unsafe impl GlobalAlloc for SparseZeroes {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        let block = unsafe { System.alloc_zeroed(layout) };
        if layout.size() >= SPARSE_BYTES_MIN && !block.is_null() {
            let page = rustix::param::page_size();
            let offset = block.align_offset(page);
            let length = (layout.size() - offset) & !(page - 1);
            // SAFETY: the pages lie within the block, and read as zeros again after the advice.
            unsafe { __wrap___madvise(block.add(offset).cast(), length, libc::MADV_DONTNEED) };
        }
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller has the same obligations.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same obligations.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Configures the allocator. Must be called before other threads start.
pub fn tune_allocator() {
    let settings = [
        (libc::M_ARENA_MAX, ARENAS_MAX),
        (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD),
        (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD),
        (libc::M_TOP_PAD, TOP_PAD),
    ];
    for (parameter, value) in settings {
        // SAFETY: mallopt changes only the allocator's own settings, under its own lock. It returns
        // 0 for a parameter it does not know, which leaves the default in force.
        unsafe { libc::mallopt(parameter, value) };
    }
}

/// Returns memory to the system after the start, after each burst of work, and regularly during
/// long work. Never returns.
pub async fn release_when_idle() {
    let mut cpu_time_before = Duration::ZERO;
    let mut faults_at_release = 0;
    let mut idle_periods = 0_u32;
    let mut busy_periods = 0;
    loop {
        tokio::time::sleep(IDLE_PERIOD).await;
        let (cpu_time, faults) = usage();
        let is_idle = cpu_time.saturating_sub(cpu_time_before) < IDLE_CPU_TIME_MAX;
        cpu_time_before = cpu_time;
        if !is_idle {
            busy_periods = (busy_periods + 1) % BUSY_PERIODS_MAX;
            if busy_periods == 0 {
                drop(tokio::task::spawn_blocking(trim_heap).await);
            }
            continue;
        }
        // A burst of work since the last release restarts the count.
        if faults - faults_at_release > BURST_FAULTS_MIN {
            idle_periods = 0;
        }
        idle_periods = idle_periods.saturating_add(1);
        if RELEASE_PERIODS.contains(&idle_periods) {
            // The release is optional, and the panic hook logs a failure.
            drop(tokio::task::spawn_blocking(release).await);
            (cpu_time_before, faults_at_release) = usage();
        }
    }
}

/// Processor time and page faults of this process.
fn usage() -> (Duration, libc::c_long) {
    // SAFETY: the struct only has numbers, and the call only writes to it. It cannot fail.
    let counters = unsafe {
        let mut buffer = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut buffer);
        buffer
    };
    let micros = |time: libc::timeval| (time.tv_sec * 1_000_000 + time.tv_usec).unsigned_abs();
    let cpu_time = Duration::from_micros(micros(counters.ru_utime) + micros(counters.ru_stime));
    (cpu_time, counters.ru_minflt)
}

/// Gives the free parts of the heap, and the pages of this program's code, back to the system.
///
/// Code that has run once would otherwise stay locked forever. Afterwards it is only in the page
/// cache, from which the kernel can drop it, and its next use locks it again. Kernels before 5.18
/// reject the advice, which is ignored: they keep the code locked.
fn release() {
    unsafe extern "C" {
        static __executable_start: u8;
        static _etext: u8;
    }
    let start = &raw const __executable_start;
    let end = &raw const _etext;
    // Rounded down to whole pages.
    let length = (end.addr() - start.addr()) & !(rustix::param::page_size() - 1);
    trim_heap();
    // SAFETY: the linker puts only read-only pages between these symbols, so the kernel reloads the
    // same content from the file.
    unsafe { libc::madvise(start.cast_mut().cast(), length, libc::MADV_DONTNEED_LOCKED) };
}

/// Replaces `madvise` for the static C library (see `build.rs`). The library frees heap pages and
/// stacks of ended threads with `MADV_DONTNEED`, which the kernel refuses for locked memory, so
/// `MADV_DONTNEED_LOCKED` is tried first.
///
/// # Safety
/// As for `madvise`.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap___madvise(
    start: *mut libc::c_void,
    length: usize,
    advice: libc::c_int,
) -> libc::c_int {
    // SAFETY: the range is that of the caller, and both kinds of advice have the same effect on it.
    let advise = |advice: libc::c_int| unsafe {
        libc::syscall(libc::SYS_madvise, start, length, advice) == 0
    };
    if advice == libc::MADV_DONTNEED && advise(libc::MADV_DONTNEED_LOCKED) {
        return 0;
    }
    if advise(advice) { 0 } else { -1 }
}

/// Locks current and future memory of this process. Pages are locked when they are first used, so
/// this does not increase memory usage.
///
/// # Errors
/// If the process lacks the permission, or has a limit on locked memory, with which later
/// allocations would fail.
pub fn lock() -> std::io::Result<()> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock);
    let is_exempt = rustix::thread::capabilities(None)
        .is_ok_and(|sets| sets.effective.contains(rustix::thread::CapabilitySet::IPC_LOCK));
    // The capability has no effect in a user namespace.
    if limit.current.is_some() && (!is_exempt || this_process::is_in_user_namespace()) {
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

#[cfg(test)]
mod tests {
    #[test]
    fn large_zeroed_block_is_not_resident_in_reused_memory() {
        let page = rustix::param::page_size();
        // The C library takes a block from its heap once it has freed a mapped one of that size.
        for _ in 0..3 {
            let mut bytes = std::hint::black_box(vec![0_u8; super::SPARSE_BYTES_MIN]);
            let offset = bytes.as_ptr().align_offset(page);
            let mut flags = vec![1_u8; bytes.len() / page - 1];
            let start = bytes[offset..].as_mut_ptr().cast();
            let length = flags.len() * page;
            // SAFETY: `flags` has one byte for each page of the range, which is in the vector.
            assert_eq!(unsafe { libc::mincore(start, length, flags.as_mut_ptr()) }, 0);
            assert!(flags.iter().all(|flag| flag & 1 == 0));
            assert!(bytes.iter().all(|byte| *byte == 0));
            std::hint::black_box(&mut bytes).fill(1);
        }
    }

    #[test]
    fn locked_pages_are_returned() {
        let page = rustix::param::page_size();
        let mut bytes = vec![1_u8; 2 * page];
        let offset = bytes.as_ptr().align_offset(page);
        let start = bytes[offset..].as_mut_ptr().cast();
        // SAFETY: the page is a part of the vector, for which any content is valid.
        unsafe {
            if libc::madvise(start, 0, libc::MADV_DONTNEED_LOCKED) != 0 {
                return test_machine::skip("the kernel is older than 5.18");
            }
            assert_eq!(libc::mlock(start, page), 0);
            assert_eq!(super::__wrap___madvise(start, page, libc::MADV_DONTNEED), 0);
            libc::munlock(start, page);
        }
        assert!(bytes[offset..][..page].iter().all(|byte| *byte == 0));
    }
}
