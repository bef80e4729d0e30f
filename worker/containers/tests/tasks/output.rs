//! Reading the logs of a task.
//!
//! `sh(id, script)` makes a task, and `advance_to` drives its controller to a state.
//! `lines` collects the controller's logs, and `texts` converts them to strings.

use std::time::Duration;

use futures::StreamExt as _;
use test_machine::with_timeout;
use types::logs::{LogOptions, LogStreamName};
use types::{TaskState, Timestamp};

use crate::machine::{Machine, advance_to, bind, lines, sh, texts, with_spec};

#[tokio::test]
async fn log_options_select_output() {
    let Some(machine) = Machine::new() else { return };
    // The pause gives `late` a timestamp of its own, which `since` can select.
    let script = "for i in $(seq 1000); do echo $i; done; sleep 0.2; echo late; echo err >&2";
    let mut task = sh(1, script);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    let read = |options| with_timeout(lines(&*controller, options));
    let all = read(LogOptions::default()).await;
    assert_eq!(all.len(), 1002, "1000 numbers, `late` and `err`");
    assert_eq!(texts(&all)[..2], ["1", "2"]);
    assert!(all.iter().all(|line| line.timestamp.is_set()));

    let only_stdout = LogOptions { stderr: false, ..LogOptions::default() };
    let stdout_lines = read(only_stdout).await;
    assert_eq!(texts(&stdout_lines)[1000 - 2..], ["999", "1000", "late"], "998 numbers precede");
    let late = all.iter().find(|line| line.text == b"late").unwrap();
    let since = LogOptions { since: late.timestamp, ..only_stdout };
    assert_eq!(texts(&read(since).await), ["late"]);
    let after_the_end = LogOptions { since: Timestamp(u64::MAX), ..LogOptions::default() };
    assert_eq!(read(after_the_end).await, []);
    let only_stderr = LogOptions { stdout: false, ..LogOptions::default() };
    let errors = read(only_stderr).await;
    assert_eq!(texts(&errors), ["err"]);
    assert_eq!(errors[0].stream, LogStreamName::Stderr);
    // Following the logs of an ended container ends, too.
    let follow = LogOptions { follow: true, ..LogOptions::default() };
    assert_eq!(read(follow).await, all);
}

#[tokio::test]
async fn output_is_followed_to_the_end() {
    let Some(machine) = Machine::new() else { return };
    // The script pauses after two lines, until the test creates the file `open` in this directory.
    let gate = machine.dir.path().join("gate");
    std::fs::create_dir(&gate).unwrap();
    let script = "echo old; echo first; until [ -e /gate/open ]; do sleep 0.02; done
        for i in $(seq 500); do echo $i; done; echo -n last";
    let mut task =
        with_spec(sh(1, script), |spec| spec.container.mounts = vec![bind(&gate, "/gate")]);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Ready).await;
    let mut stream = controller.logs(LogOptions { follow: true, ..LogOptions::default() });
    advance_to(&*controller, &mut task, TaskState::Running).await;
    let mut first_lines = Vec::new();
    let mut has_caught_up = false;
    // An empty batch marks the end of the lines that existed when the stream began.
    while first_lines.len() < 2 || !has_caught_up {
        let batch = with_timeout(stream.next()).await.unwrap().unwrap();
        has_caught_up |= batch.is_empty();
        first_lines.extend(batch);
    }
    assert_eq!(texts(&first_lines), ["old", "first"]);
    // The stream stays open and silent until the script may continue.
    let silence = Duration::from_millis(50);
    assert!(tokio::time::timeout(silence, stream.next()).await.is_err());
    std::fs::write(gate.join("open"), "").unwrap();
    let mut later_texts = Vec::new();
    while let Some(batch) = with_timeout(stream.next()).await {
        later_texts.extend(texts(&batch.unwrap()));
    }
    assert_eq!(later_texts.len(), 500 + 1, "the numbers and `last`");
    assert_eq!((later_texts[0].as_str(), later_texts[500].as_str()), ("1", "last"));
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    assert_eq!(task.status.state, TaskState::Complete);
}

#[tokio::test]
async fn logs_are_the_bytes_of_the_program() {
    let Some(machine) = Machine::new() else { return };
    // A carriage return, invalid UTF-8, a line that is sent in parts, and no final line break.
    let mut task = sh(1, r"printf 'a\r\n\377\n%100000s\ntoken' x");
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    let mut bytes = Vec::new();
    for line in with_timeout(lines(&*controller, LogOptions::default())).await {
        bytes.extend(line.text);
        if !line.is_partial {
            bytes.push(b'\n');
        }
    }
    // `%100000s` pads the `x` with 99,999 spaces.
    let expected = [&b"a\r\n\xff\n"[..], " ".repeat(99_999).as_bytes(), b"x\ntoken"].concat();
    assert_eq!(bytes, expected);
}

#[tokio::test]
async fn task_without_container_has_no_logs() {
    let Some(machine) = Machine::new() else { return };
    let controller = machine.controller(&sh(1, "true"));
    assert_eq!(with_timeout(lines(&*controller, LogOptions::default())).await, []);
    let follow = LogOptions { follow: true, ..LogOptions::default() };
    assert_eq!(with_timeout(lines(&*controller, follow)).await, []);
}

#[tokio::test]
async fn removed_task_ends_log_readers() {
    let Some(machine) = Machine::new() else { return };
    let mut task = sh(1, "echo on; sleep 1000");
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Running).await;
    let mut stream = controller.logs(LogOptions { follow: true, ..LogOptions::default() });
    // The first batch is empty if the program has not written yet.
    let mut seen = vec![];
    while seen.is_empty() {
        seen = texts(&with_timeout(stream.next()).await.unwrap().unwrap());
    }
    assert_eq!(seen, ["on"]);
    with_timeout(controller.remove()).await.unwrap();
    while let Some(batch) = with_timeout(stream.next()).await {
        assert!(batch.unwrap().is_empty());
    }
}
