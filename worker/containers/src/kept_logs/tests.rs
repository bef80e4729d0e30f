//! Kept logs on a real file system.

use futures::TryStreamExt as _;
use tempfile::TempDir;

use super::*;

const HOUR: Duration = Duration::from_hours(1);

/// A log file with one line, in the format that `runtime::log` describes.
fn log_file(text: &str) -> Vec<u8> {
    runtime::log::file_with_lines(&[(Timestamp::now().0, text)])
}

/// Removes the task `number` of the service `service`, which has written `file`.
fn remove_task(dir: &TempDir, logs: &KeptLogs, (service, number): (u128, u128), file: &[u8]) {
    let task = Task {
        service_id: ServiceId::from_number(service),
        slot: 3,
        ..types::testing::task(number)
    };
    let log_dir = dir.path().join(task.id.as_str());
    fs::create_dir(&log_dir).unwrap();
    fs::write(log_dir.join("0000000001"), file).unwrap();
    write_origin(&task, &log_dir);
    logs.keep(task.id, &log_dir);
}

fn count(logs: &KeptLogs) -> usize {
    logs.tasks(|_, _| true).len()
}

async fn texts(task: &RemovedTask, options: LogOptions) -> Vec<String> {
    let lines: Vec<_> = (task.logs)(options).try_concat().await.unwrap();
    lines.into_iter().map(|line| String::from_utf8(line.text).unwrap()).collect()
}

#[tokio::test]
async fn lines_of_a_removed_task_are_read_by_its_service() {
    let dir = TempDir::new().unwrap();
    let logs = KeptLogs::open(dir.path(), crate::logs::ended_log_stream);
    remove_task(&dir, &logs, (1, 1), &log_file("own"));
    remove_task(&dir, &logs, (2, 2), &log_file("other"));
    remove_task(&dir, &logs, (1, 3), b"");
    remove_task(&dir, &logs, (1, 4), b"damaged beyond repair");

    let restarted = KeptLogs::open(dir.path(), crate::logs::ended_log_stream);
    let tasks = restarted.tasks(|service, _| service == ServiceId::from_number(1));
    let [task] = &tasks[..] else { panic!("{} logs", tasks.len()) };
    assert_eq!((task.id, task.slot), (TaskId::from_number(1), 3));
    let follow = LogOptions { follow: true, ..LogOptions::default() };
    assert_eq!(texts(task, follow).await, ["own"]);
    let later = LogOptions { since: Timestamp::now().plus(HOUR), ..LogOptions::default() };
    assert!(texts(task, later).await.is_empty());
    restarted.clear();
    assert!(texts(task, follow).await.is_empty(), "a log that is deleted meanwhile just ends");
}

#[test]
fn only_the_time_in_which_daemons_run_expires_logs() {
    let dir = TempDir::new().unwrap();
    let first = KeptLogs::open(dir.path(), crate::logs::ended_log_stream);
    // The dates of these lines are 1970 and 2200.
    for (number, secs) in [(1, 1), (2, 7_258_118_400)] {
        let file = runtime::log::file_with_lines(&[(Timestamp::from_secs(secs).0, "line")]);
        remove_task(&dir, &first, (1, number), &file);
    }
    first.set_retention(3 * HOUR);
    first.tidy(Instant::now() + 2 * HOUR);
    assert_eq!(count(&first), 2);

    let second = KeptLogs::open(dir.path(), crate::logs::ended_log_stream);
    second.set_retention(3 * HOUR);
    second.tidy(Instant::now());
    assert_eq!(count(&second), 2);
    second.tidy(Instant::now() + HOUR + TIDY_PERIOD);
    assert_eq!(count(&second), 0);
}

#[test]
fn damaged_clock_and_foreign_files_delete_nothing() {
    let dir = TempDir::new().unwrap();
    remove_task(
        &dir,
        &KeptLogs::open(dir.path(), crate::logs::ended_log_stream),
        (1, 1),
        &log_file("line"),
    );
    fs::write(dir.path().join(DIR).join(CLOCK_FILE), b"\xff\0").unwrap();
    fs::write(dir.path().join(DIR).join("1.2.3"), b"").unwrap();
    let logs = KeptLogs::open(dir.path(), crate::logs::ended_log_stream);
    logs.set_retention(HOUR);
    logs.tidy(Instant::now());
    assert_eq!(count(&logs), 1);
}

#[test]
fn retention_of_zero_deletes_and_keeps_nothing() {
    let dir = TempDir::new().unwrap();
    let logs = KeptLogs::open(dir.path(), crate::logs::ended_log_stream);
    remove_task(&dir, &logs, (1, 1), &log_file("line"));
    logs.tidy(Instant::now());
    logs.set_retention(Duration::ZERO);
    logs.tidy(Instant::now());
    remove_task(&dir, &logs, (1, 2), &log_file("line"));
    assert_eq!(count(&logs), 0);
}

#[test]
fn full_disk_takes_only_as_many_logs_as_it_needs() {
    let dir = TempDir::new().unwrap();
    let logs = KeptLogs::open(dir.path(), crate::logs::ended_log_stream);
    for task in [(1, 1), (2, 2), (2, 3)] {
        remove_task(&dir, &logs, task, &log_file("line"));
    }
    logs.remove_until(&|| count(&logs) <= 2);
    let mut left: Vec<_> = logs.tasks(|_, _| true).iter().map(|task| task.id).collect();
    left.sort();
    assert_eq!(left, [1, 3].map(TaskId::from_number));
}

#[test]
fn large_log_loses_its_oldest_files() {
    let dir = TempDir::new().unwrap();
    let names = ["0000000001.gz", "0000000002", "0000000003"];
    for name in names {
        fs::write(dir.path().join(name), vec![1; 64 << 10]).unwrap();
    }
    for (bytes_max, expected) in [(160 << 10, [false, true, true]), (1, [false, false, true])] {
        shorten(dir.path(), bytes_max).unwrap();
        assert_eq!(names.map(|name| dir.path().join(name).exists()), expected);
    }
}
