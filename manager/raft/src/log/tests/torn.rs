//! A power failure during a write leaves a valid log.

use super::*;

/// Bytes between two simulated failures: less than a small entry.
const STEP: usize = 150;

/// The end of the records in the file, whose last segment is filled with zeros.
fn end(file: &[u8]) -> usize {
    file.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

/// Appends entries of these sizes to entry 0. Returns the numbers of entries that remain if a part
/// of this write is lost.
async fn lengths_after_failures(sizes: &[usize]) -> Vec<usize> {
    let dir = tempfile::tempdir().unwrap();
    let keys = keyring(1);
    let file = |name| std::fs::read(dir.path().join("log").join(name)).unwrap();
    let wal = start(dir.path(), &keys);
    let append = async |entries| wal.run(|done| Command::Append(entries, done)).await.unwrap();
    append(vec![entry(0, vec![])]).await;
    let synced = end(&file("db"));
    wal.set_committed(log_id(sizes.len() as u64));
    append((1..).zip(sizes).map(|(index, size)| entry(index, vec![1; *size])).collect()).await;
    let written = file("db");
    let mut lengths = vec![];
    for lost in (synced..end(&written) + STEP).step_by(STEP) {
        let mut torn = written.clone();
        torn.iter_mut().skip(lost).take(STEP).for_each(|byte| *byte = 0);
        let copy = tempfile::tempdir().unwrap();
        std::fs::create_dir(copy.path().join("log")).unwrap();
        std::fs::write(copy.path().join("log/conf"), file("conf")).unwrap();
        std::fs::write(copy.path().join("log/db"), torn).unwrap();
        let log = read(copy.path(), &keys).unwrap();
        assert!(log.committed.is_some() || lost < end(&written));
        assert!(log.committed.is_none() || log.entries.len() == 1 + sizes.len());
        lengths.push(log.entries.len());
    }
    wal.run(Command::Close).await.unwrap();
    lengths.dedup();
    lengths
}

#[tokio::test]
async fn torn_write_leaves_its_first_entries() {
    // Enough to split a node of sled's tree.
    let lengths = lengths_after_failures(&[STEP; 20]).await;
    assert_eq!(lengths, Vec::from_iter(1..=21));
}

#[tokio::test]
async fn torn_write_leaves_no_part_of_an_entry() {
    assert_eq!(lengths_after_failures(&[STEP, 4200]).await, [1, 3]);
}
