//! A process according to `/proc/PID`, see proc(5).

use std::fs::File;
use std::io::Read as _;

/// Maximum size of the arguments of a process, in bytes.
const ARGUMENTS_BYTES_MAX: usize = 16 << 10;

/// A process. `uid` and `gid` are its effective IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: i32,
    /// Name of the program.
    pub(super) name: String,
    /// Separated by spaces; empty for a zombie.
    pub(super) arguments: String,
    pub(super) state: char,
    pub(super) parent_pid: i32,
    pub(super) process_group: i32,
    pub(super) session_id: i32,
    /// Device number of its terminal, as the kernel reports it: 0 without one.
    pub(super) terminal: u32,
    /// Process group in the foreground of its terminal.
    pub(super) foreground_group: i32,
    /// CPU time in user mode and kernel mode.
    pub(super) cpu_ticks: u64,
    pub(super) priority: i64,
    pub(super) nice: i64,
    pub(super) threads: u64,
    /// Time of the start, since the boot.
    pub(super) start_ticks: u64,
    pub(super) virtual_bytes: u64,
    pub(super) resident_pages: u64,
    pub(super) locked_kib: u64,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Process {
    /// Reads a process with at most this many bytes of its arguments; `None` if it has exited.
    pub(super) fn read(pid: i32, arguments_bytes_max: usize) -> Option<Self> {
        let path = |name| format!("/proc/{pid}/{name}");
        let stat = std::fs::read(path("stat")).ok()?;
        let status = std::fs::read(path("status")).ok()?;
        let mut cmdline = vec![];
        let limit = arguments_bytes_max.min(ARGUMENTS_BYTES_MAX) as u64;
        // A process whose arguments cannot be read is listed without them.
        let _ =
            File::open(path("cmdline")).and_then(|file| file.take(limit).read_to_end(&mut cmdline));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut process = Self::parse(&text(&stat), &text(&status))?;
        let arguments = text(&cmdline).replace('\0', " ");
        process.arguments = arguments.trim_end().to_owned();
        Some(process)
    }

    fn parse(stat: &str, status: &str) -> Option<Self> {
        // The format is `PID (NAME) STATE ...`. The name can contain `)`, so the last one ends it.
        let (start, rest) = stat.rsplit_once(')')?;
        let (pid, name) = start.split_once(" (")?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        // Fields are numbered as in proc(5), so `fields` starts with number 3, the state.
        let field = |number: usize| fields.get(number - 3).copied().unwrap_or_default();
        // A missing or invalid field counts as 0, so that the process is still listed.
        let signed = |number| field(number).parse::<i32>().unwrap_or_default();
        let unsigned = |number| field(number).parse::<u64>().unwrap_or_default();
        Some(Self {
            pid: pid.parse().ok()?,
            name: name.to_owned(),
            arguments: String::new(),
            state: field(3).chars().next()?,
            parent_pid: signed(4),
            process_group: signed(5),
            session_id: signed(6),
            terminal: signed(7).cast_unsigned(),
            foreground_group: signed(8),
            cpu_ticks: unsigned(14) + unsigned(15),
            priority: field(18).parse().unwrap_or_default(),
            nice: field(19).parse().unwrap_or_default(),
            threads: unsigned(20),
            start_ticks: unsigned(22),
            virtual_bytes: unsigned(23),
            resident_pages: unsigned(24),
            locked_kib: status_value(status, "VmLck", 0).into(),
            // Column 0 has the real ID, and column 1 the effective ID.
            uid: status_value(status, "Uid", 1),
            gid: status_value(status, "Gid", 1),
        })
    }
}

/// A number in the line `NAME: COLUMN0 COLUMN1 ...` of `/proc/PID/status`; 0 if it is missing.
fn status_value(status: &str, name: &str, column: usize) -> u32 {
    let values = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let value = values.and_then(|values| values.split_ascii_whitespace().nth(column));
    value.and_then(|value| value.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_may_contain_parentheses() {
        let stat =
            "17 (a) S 9 (b) R 1 17 16 34817 17 4194560 1 2 3 4 50 6 7 8 20 -5 3 0 4242 8192 2 9";
        let status = "Name:\ta\nUid:\t0\t1000\t0\t0\nGid:\t0\t33\t0\t0\nVmLck:\t       4 kB\n";
        let expected = Process {
            pid: 17,
            name: "a) S 9 (b".to_owned(),
            arguments: String::new(),
            state: 'R',
            parent_pid: 1,
            process_group: 17,
            session_id: 16,
            terminal: 34817,
            foreground_group: 17,
            cpu_ticks: 50 + 6,
            priority: 20,
            nice: -5,
            threads: 3,
            start_ticks: 4242,
            virtual_bytes: 8192,
            resident_pages: 2,
            locked_kib: 4,
            uid: 1000,
            gid: 33,
        };
        assert_eq!(Process::parse(stat, status), Some(expected));
        assert_eq!(Process::parse("17 (a", ""), None);
    }

    #[test]
    fn own_process_is_read() {
        let pid = i32::try_from(std::process::id()).unwrap();
        let own = Process::read(pid, 1000).unwrap();
        let expected = std::env::args().collect::<Vec<_>>().join(" ");
        assert!(expected.starts_with(&own.arguments), "{own:?}");
        assert!(own.threads > 0 && own.resident_pages > 0, "{own:?}");
        assert_eq!(Process::read(pid, 0).unwrap().arguments, "");
        assert_eq!(Process::read(i32::MAX, 1000), None);
    }
}
