//! A power failure during a write leaves a valid log.

use super::*;

/// Size of the range that a simulated power failure zeroes: less than a small entry on disk.
const HOLE_BYTES: usize = 150;

/// The end of the records in sled's file `db`, which is padded with zeros.
fn records_end(file: &[u8]) -> usize {
    file.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

/// Writes entry 0, then entries of these sizes in one batch. Zeroes each range of that batch in
/// turn, and returns the distinct numbers of entries that the log recovers.
async fn recovered_entry_counts(sizes: &[usize]) -> Vec<usize> {
    let dir = tempfile::tempdir().unwrap();
    let keys = keyring(1);
    let read_file = |name| std::fs::read(dir.path().join("log").join(name)).unwrap();
    let wal = start_wal(dir.path(), &keys);
    append(&wal, vec![entry(0, vec![])]).await.unwrap();
    let synced_end = records_end(&read_file("db"));
    // The batch ends with a record that marks its last entry as committed.
    wal.set_committed(encoded_log_id(sizes.len() as u64));
    let batch = (1..).zip(sizes).map(|(index, size)| entry(index, vec![1; *size]));
    append(&wal, batch.collect()).await.unwrap();
    let written = read_file("db");
    let mut entry_counts = vec![];
    // The last hole lies behind the records, and so leaves the write intact.
    for hole_start in (synced_end..records_end(&written) + HOLE_BYTES).step_by(HOLE_BYTES) {
        let mut torn = written.clone();
        for byte in torn.iter_mut().skip(hole_start).take(HOLE_BYTES) {
            *byte = 0;
        }
        let copy = tempfile::tempdir().unwrap();
        std::fs::create_dir(copy.path().join("log")).unwrap();
        std::fs::write(copy.path().join("log/conf"), read_file("conf")).unwrap();
        std::fs::write(copy.path().join("log/db"), torn).unwrap();
        let log = recover_log(copy.path(), &keys).unwrap();
        // The commit record survives an intact write, and never survives without all entries.
        assert!(log.committed.is_some() || hole_start < records_end(&written));
        assert!(log.committed.is_none() || log.entries.len() == 1 + sizes.len());
        entry_counts.push(log.entries.len());
    }
    wal.run(Command::Close).await.unwrap();
    entry_counts.dedup();
    entry_counts
}

#[tokio::test]
async fn torn_write_leaves_its_first_entries() {
    // Twenty small entries, enough to split a node of sled's tree. Any number of them can remain.
    let entry_counts = recovered_entry_counts(&[HOLE_BYTES; 20]).await;
    assert_eq!(entry_counts, Vec::from_iter(1..=21));
}

#[tokio::test]
async fn torn_write_leaves_no_part_of_an_entry() {
    // An entry of 4,200 bytes needs two records, so the batch is atomic: all or nothing remains.
    assert_eq!(recovered_entry_counts(&[HOLE_BYTES, 4200]).await, [1, 3]);
}
