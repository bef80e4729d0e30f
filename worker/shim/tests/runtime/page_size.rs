//! The tmpfs for secrets must also be large enough on machines with memory pages of 16 or 64 KiB.

use runtime::ContentFile;

use crate::harness::Host;

#[test]
fn secrets_fit_with_large_pages() {
    let Some(host) = Host::new() else { return };
    let more_than_a_page = vec![b'x'; 70_000];
    for (count, file_bytes) in [(2, 1), (5, 1), (100, 1), (3, more_than_a_page.len())] {
        let file = |number: usize| ContentFile {
            path: number.to_string(),
            uid: 0,
            gid: 0,
            mode: 0o400,
            data: &more_than_a_page[..file_bytes],
        };
        let files: Vec<_> = (0..count).map(file).collect();
        let mount = host.runtime.content_mount(&files).unwrap();
        let statistics = rustix::fs::fstatvfs(mount).unwrap();
        let capacity = usize::try_from(statistics.f_blocks * statistics.f_frsize).unwrap();
        for page_bytes in [16 << 10, 64 << 10] {
            // A tmpfs counts whole pages. The ramfs of older kernels reports the capacity 0.
            let needed = count * file_bytes.next_multiple_of(page_bytes);
            assert!(capacity == 0 || capacity >= needed, "{count} × {file_bytes} in {capacity}");
        }
    }
}
