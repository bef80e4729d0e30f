//! Text from nodes and containers must not control the operator's terminal.

use std::process::{Command, Stdio};

use types::TaskState;

use crate::daemon::Daemon;
use crate::{TIMEOUT_SECONDS, ok, run, stderr_of, stdout_of};

/// Clears the screen, sets the clipboard, reverses the reading direction, moves to the start of the
/// line, forges a table row, and clears the screen by a C1 control character.
const HOSTILE: &str = "\x1b[2J\x1b]52;c;eA==\x07\u{202e}x\r\nforged\tReady\u{9b}2J";

#[track_caller]
fn assert_escaped(command: &str, text: &str) {
    for control in ['\x1b', '\x07', '\u{202e}', '\r', '\u{9b}'] {
        assert!(!text.contains(control), "{command} printed {control:?}: {text:?}");
    }
    let is_forged = text.lines().any(|line| line.starts_with("forged"));
    assert!(!is_forged, "{command}: {text}");
}

#[test]
fn untrusted_text_is_escaped_in_every_command() {
    let daemon = Daemon::with_hostname_suffix(HOSTILE);
    daemon.set_unavailable_node(HOSTILE);
    ok(&daemon, "service create -d --name web web:1");
    daemon.set_new_task_status(TaskState::Failed, Some(HOSTILE));
    for line in [
        "service create --name broken --update-monitor 0s web:1",
        "service ps --no-trunc broken",
        "service ps --format {{.Error}}{{.Node}} --no-trunc broken",
        "service ps --format json broken",
        "service logs web",
        "node ls",
        "node ls --format json",
        "node ls --format {{.Hostname}}",
        // The next two keys are prefixes of both node IDs, which causes an error about ambiguity.
        "node inspect --pretty 000",
        "node inspect 000000000000000000000000",
        "node inspect self",
        "node inspect --pretty self",
        "node inspect --format {{.Description.Hostname|json}} self",
        "node ps self",
        "network inspect ingress",
        "network verify",
        "info",
    ] {
        let output = run(&daemon, line);
        assert_escaped(line, &(stdout_of(&output) + &stderr_of(&output)));
    }
    // A single field may have several lines, for scripts, but still no escape sequences.
    let hostname = ok(&daemon, "node inspect --format {{.Description.Hostname}} self");
    assert!(hostname.ends_with("\\u202ex\r\nforged\tReady\\u009b2J\n"), "{hostname:?}");

    // The escaped text is there, so the commands above did receive it.
    assert!(ok(&daemon, "node ls").contains(r"n1\u001b[2J\u001b]52;c;eA==\u0007\u202ex\r\nforged"));
    assert!(ok(&daemon, "service ps --no-trunc broken").contains(r"\u001b[2J"));
    let json: serde_json::Value = serde_json::from_str(&ok(&daemon, "node inspect self")).unwrap();
    assert_eq!(json[0]["Description"]["Hostname"], format!("n1{HOSTILE}"));

    daemon.pause_updates(HOSTILE);
    let update = run(&daemon, "service update --image web:2 web");
    assert!(stderr_of(&update).contains(r"paused: \u001b[2J"), "{}", stderr_of(&update));
    assert_escaped("service update", &stderr_of(&update));
    assert_escaped("service inspect", &ok(&daemon, "service inspect --pretty web"));
}

#[test]
fn logs_on_a_terminal_have_colors_but_no_other_control_sequences() {
    let daemon = Daemon::start();
    ok(&daemon, "service create -d --name web web:1");
    // A color, a query of the cursor position, and a sequence that clears the screen.
    let line = "\x1b[31mred\x1b[6n\x1b[2Jend";
    daemon.set_log_line(line);
    // `script` runs the command on a pseudo-terminal, which turns "\n" into "\r\n".
    let on_terminal = |flags: &str| {
        let program = env!("CARGO_BIN_EXE_swarmctl");
        let command = format!("timeout {TIMEOUT_SECONDS} {program} service logs {flags} web");
        Command::new("script")
            .args(["-qec", &command, "/dev/null"])
            .env("SWARM_HOST", daemon.host())
            .stdin(Stdio::null())
            .output()
    };
    let shown = match on_terminal("") {
        Ok(output) => stdout_of(&output),
        Err(error) => return test_machine::missing(&format!("needs the script program: {error}")),
    };
    let expected = "| \x1b[31mred\\u001b[6n\\u001b[2Jend\x1b[0m\r\n";
    assert!(shown.contains(expected), "{shown:?}");
    let raw = stdout_of(&on_terminal("--raw").unwrap());
    assert!(raw.contains(&format!("{line}\r\n")), "{raw:?}");
    assert_eq!(ok(&daemon, "service logs --raw web"), format!("{line}\n"));
}
