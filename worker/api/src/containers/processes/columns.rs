//! The arguments of `ps`, and its columns as in procps.

use std::time::Duration;

use types::Timestamp;

use super::Machine;
use super::process::Process;

/// Maximum number of columns in a request.
const COLUMNS_MAX: usize = 50;

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

pub(super) struct Column {
    /// Names for `-o`.
    names: &'static [&'static str],
    pub(super) title: &'static str,
    pub(super) value: fn(&Process, &Machine) -> String,
}

const fn column(
    names: &'static [&'static str],
    title: &'static str,
    value: fn(&Process, &Machine) -> String,
) -> Column {
    Column { names, title, value }
}

static COLUMNS: [Column; 31] = [
    column(&["pid"], "PID", |process, _| process.pid.to_string()),
    column(&["ppid"], "PPID", |process, _| process.parent_pid.to_string()),
    column(&["pgid", "pgrp"], "PGID", |process, _| process.process_group.to_string()),
    column(&["sid", "sess"], "SID", |process, _| process.session_id.to_string()),
    column(&["user", "euser", "uname"], "USER", user),
    column(&["uid", "euid"], "UID", |process, _| process.uid.to_string()),
    column(&["gid", "egid"], "GID", |process, _| process.gid.to_string()),
    column(&["comm", "ucomm"], "COMMAND", |process, _| name(process)),
    column(&["ucmd"], "CMD", |process, _| name(process)),
    column(&["args", "command"], "COMMAND", |process, _| arguments(process)),
    column(&["cmd"], "CMD", |process, _| arguments(process)),
    // procps caps this column at 99 and `%MEM` at 99.9, so that the values fit their width.
    column(&["c"], "C", |process, machine| {
        (cpu_permille(process, machine) / 10).min(99).to_string()
    }),
    column(&["%cpu", "pcpu"], "%CPU", |process, machine| percent(cpu_permille(process, machine))),
    column(&["%mem", "pmem"], "%MEM", |process, machine| {
        let resident = process.resident_pages * machine.page_bytes;
        let permille = (1000 * resident).checked_div(machine.memory_bytes);
        percent(permille.unwrap_or(0).min(999))
    }),
    column(&["vsz", "vsize"], "VSZ", |process, _| (process.virtual_bytes / 1024).to_string()),
    column(&["rss", "rssize"], "RSS", |process, machine| {
        (process.resident_pages * machine.page_bytes / 1024).to_string()
    }),
    column(&["tty", "tt"], "TT", |process, _| terminal(process.terminal)),
    column(&["tname"], "TTY", |process, _| terminal(process.terminal)),
    column(&["stat"], "STAT", |process, _| state(process)),
    column(&["s", "state"], "S", |process, _| process.state.to_string()),
    column(&["stime"], "STIME", start_text),
    column(&["start_time"], "START", start_text),
    column(&["time", "cputime"], "TIME", |process, machine| {
        clock(process.cpu_ticks / machine.ticks_per_sec, ZeroHours::Shown)
    }),
    column(&["bsdtime"], "TIME", |process, machine| {
        let secs = process.cpu_ticks / machine.ticks_per_sec;
        format!("{}:{:02}", secs / 60, secs % 60)
    }),
    column(&["etime"], "ELAPSED", |process, machine| {
        clock(age(process, machine).as_secs(), ZeroHours::Omitted)
    }),
    column(&["etimes"], "ELAPSED", |process, machine| age(process, machine).as_secs().to_string()),
    column(&["ni", "nice"], "NI", |process, _| process.nice.to_string()),
    // procps inverts the kernel's priority, whose lowest is 39, so that more means a higher one.
    column(&["pri"], "PRI", |process, _| (39 - process.priority).to_string()),
    column(&["nlwp"], "NLWP", |process, _| process.threads.to_string()),
    column(&["thcount"], "THCNT", |process, _| process.threads.to_string()),
    // Internal: the first column of `-f`, which has the title UID but shows user names.
    column(&["UID"], "UID", user),
];

/// The columns of `ps -e`, `ps -ef`, `ps ax` and `ps aux`, in this order.
const SHORT: &str = "pid,tname,time,ucmd";
const FULL: &str = "UID,pid,ppid,c,stime,tname,time,cmd";
const BSD: &str = "pid,tname,stat,bsdtime,command";
const BSD_USER: &str = "user,pid,%cpu,%mem,vsz,rss,tname,stat,start_time,bsdtime,command";

/// Returns the columns for arguments of `ps`. Options that select processes have no effect.
pub(super) fn parse(arguments: &[String]) -> Result<Vec<&'static Column>, String> {
    let mut default_columns = None;
    let mut column_names = vec![];
    let mut words = arguments.iter().flat_map(|argument| argument.split_ascii_whitespace());
    while let Some(word) = words.next() {
        if word.starts_with("--") {
            return Err(unsupported(word));
        }
        // BSD options have no dash, but procps also accepts `-aux` for `aux`.
        let is_bsd = !word.starts_with('-') || word.starts_with("-aux");
        let options = word.trim_start_matches('-');
        if is_bsd && default_columns.is_none() {
            default_columns = Some(BSD);
        }
        for (index, option) in options.char_indices() {
            match option {
                'o' => {
                    let attached = &options[index + 1..];
                    let list = if attached.is_empty() { words.next() } else { Some(attached) };
                    column_names.extend(list.unwrap_or_default().split(','));
                    break;
                }
                'f' if !is_bsd => default_columns = Some(FULL),
                'u' if is_bsd => default_columns = Some(BSD_USER),
                'e' | 'A' if !is_bsd => default_columns = default_columns.or(Some(SHORT)),
                'a' | 'x' | 'w' => {}
                _ => return Err(unsupported(word)),
            }
        }
    }
    if column_names.len() > COLUMNS_MAX {
        return Err(format!("ps shows at most {COLUMNS_MAX} columns"));
    }
    if column_names.is_empty() {
        column_names.extend(default_columns.unwrap_or(FULL).split(','));
    }
    let find = |name: &str| COLUMNS.iter().find(|column| column.names.contains(&name));
    let columns = column_names.into_iter().map(|name| find(name).ok_or_else(|| unsupported(name)));
    columns.collect()
}

fn unsupported(word: &str) -> String {
    let names: Vec<&str> = COLUMNS
        .iter()
        .filter_map(|column| column.names.first())
        .copied()
        .filter(|name| *name != "UID")
        .collect();
    let names = names.join(",");
    format!("ps does not support {word:?} here: use -ef, aux, or -o with a list of {names}")
}

fn user(process: &Process, machine: &Machine) -> String {
    let name = machine.users.get(&process.uid).cloned();
    name.unwrap_or_else(|| process.uid.to_string())
}

fn name(process: &Process) -> String {
    match process.state {
        'Z' => format!("{} <defunct>", process.name),
        _ => process.name.clone(),
    }
}

fn arguments(process: &Process) -> String {
    match (process.arguments.as_str(), process.state) {
        ("", 'Z') => format!("[{}] <defunct>", process.name),
        ("", _) => format!("[{}]", process.name),
        (arguments, _) => arguments.to_owned(),
    }
}

/// State with properties: `<` high and `N` low priority, `L` locked memory, `s` session leader, `l`
/// several threads, `+` in the foreground.
fn state(process: &Process) -> String {
    let properties = [
        (process.nice < 0, '<'),
        (process.nice > 0, 'N'),
        (process.locked_kib > 0, 'L'),
        (process.session_id == process.pid, 's'),
        (process.threads > 1, 'l'),
        (process.foreground_group == process.process_group, '+'),
    ];
    let letters = properties.into_iter().filter_map(|(has, letter)| has.then_some(letter));
    std::iter::once(process.state).chain(letters).collect()
}

/// Name of a terminal by its device number.
fn terminal(device: u32) -> String {
    // This is the kernel's encoding of device numbers. The major number 4 has consoles, and from
    // the minor number 64 serial ports. Pseudo terminals have 136 to 143.
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    match major {
        4 if minor < 64 => format!("tty{minor}"),
        4 => format!("ttyS{}", minor - 64),
        136..=143 => format!("pts/{}", minor + 256 * (major - 136)),
        _ => "?".to_owned(),
    }
}

fn started_at(process: &Process, machine: &Machine) -> Timestamp {
    let after_boot_ms = 1000 * process.start_ticks / machine.ticks_per_sec;
    machine.booted.plus(Duration::from_millis(after_boot_ms))
}

fn age(process: &Process, machine: &Machine) -> Duration {
    machine.now.since(started_at(process, machine))
}

/// Share of a processor since the start, in thousandths.
fn cpu_permille(process: &Process, machine: &Machine) -> u64 {
    let used_ms = 1000 * process.cpu_ticks / machine.ticks_per_sec;
    used_ms.checked_div(age(process, machine).as_secs()).unwrap_or(0)
}

fn percent(permille: u64) -> String {
    format!("{}.{}", permille / 10, permille % 10)
}

/// The start in UTC: `12:00` if it was today, `Jan31` if it was this year, otherwise the year.
fn start_text(process: &Process, machine: &Machine) -> String {
    // Both texts have the form 2026-01-31T12:00:00Z.
    let start = started_at(process, machine).to_string();
    let now = machine.now.to_string();
    let date = &start[..10];
    let year = &start[..4];
    if now.starts_with(date) {
        let hours_and_minutes = &start[11..16];
        return hours_and_minutes.to_owned();
    }
    if !now.starts_with(year) {
        return year.to_owned();
    }
    let month: usize = start[5..7].parse().expect("the month of a timestamp is a number");
    let day = &start[8..10];
    format!("{}{day}", MONTHS[month - 1])
}

enum ZeroHours {
    Shown,
    Omitted,
}

/// Formats a duration as `[[DAYS-]HH:]MM:SS`.
fn clock(secs: u64, zero_hours: ZeroHours) -> String {
    let days = secs / 86_400;
    let hours = secs / 3600 % 24;
    let minutes_and_seconds = format!("{:02}:{:02}", secs / 60 % 60, secs % 60);
    match (days, hours, zero_hours) {
        (0, 0, ZeroHours::Omitted) => minutes_and_seconds,
        (0, _, _) => format!("{hours:02}:{minutes_and_seconds}"),
        _ => format!("{days}-{hours:02}:{minutes_and_seconds}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn titles(arguments: &str) -> String {
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        match parse(&arguments) {
            Ok(columns) => columns.iter().map(|column| column.title).collect::<Vec<_>>().join(" "),
            Err(problem) => problem,
        }
    }

    #[test]
    fn arguments_select_columns() {
        let full = "UID PID PPID C STIME TTY TIME CMD";
        let user = "USER PID %CPU %MEM VSZ RSS TTY STAT START TIME COMMAND";
        for (arguments, expected) in [
            ("", full),
            ("-ef", full),
            ("-e -f", full),
            ("-e", "PID TTY TIME CMD"),
            ("aux", user),
            ("-auxww", user),
            ("ax", "PID TTY STAT TIME COMMAND"),
            ("-o pid,comm", "PID COMMAND"),
            ("-eo pid -o cmd", "PID CMD"),
            ("-opid,rss", "PID RSS"),
            ("axo pid,user", "PID USER"),
        ] {
            assert_eq!(titles(arguments), expected, "{arguments}");
        }
        for (arguments, problem) in [
            ("-L", "ps does not support \"-L\" here: use -ef, aux, or -o with a list of pid,"),
            ("-ef --forest", "ps does not support \"--forest\""),
            ("-o pid,password", "ps does not support \"password\""),
            ("-o", "ps does not support \"\""),
            (&format!("-o {}", ["pid"; COLUMNS_MAX + 1].join(",")), "ps shows at most 50"),
        ] {
            assert!(titles(arguments).starts_with(problem), "{arguments}");
        }
    }

    #[test]
    fn values_are_those_of_ps() {
        let now: Timestamp = "2026-03-02T12:00:00Z".parse().unwrap();
        let machine = Machine {
            now,
            booted: "2025-12-31T00:00:00Z".parse().unwrap(),
            ticks_per_sec: 100,
            page_bytes: 4096,
            memory_bytes: 1 << 30,
            users: [(0, "root".to_owned())].into(),
        };
        let process = Process {
            pid: 7,
            name: "web".to_owned(),
            arguments: "web -p 80".to_owned(),
            state: 'S',
            parent_pid: 1,
            process_group: 7,
            session_id: 7,
            // Major 136 and minor 1: pts/1.
            terminal: (136 << 8) | 1,
            foreground_group: 7,
            // 100 s of CPU time, and a start 1,000 s ago.
            cpu_ticks: 10_000,
            start_ticks: 100 * (now.since(machine.booted).as_secs() - 1000),
            threads: 2,
            virtual_bytes: 2048,
            resident_pages: 25_600,
            ..Process::default()
        };
        let show = |process: &Process, names: &str| {
            let columns = parse(&["-o".to_owned(), names.to_owned()]).unwrap();
            let values = columns.iter().map(|column| (column.value)(process, &machine));
            values.collect::<Vec<_>>().join("|")
        };
        assert_eq!(show(&process, FULL), "root|7|1|10|11:43|pts/1|00:01:40|web -p 80");
        assert_eq!(
            show(&process, BSD_USER),
            "root|7|10.0|9.7|2|102400|pts/1|Ssl+|11:43|1:40|web -p 80"
        );
        assert_eq!(show(&process, "etime,etimes,pri"), "16:40|1000|39");
        let zombie = Process {
            arguments: String::new(),
            state: 'Z',
            uid: 100_000,
            terminal: 0,
            start_ticks: 100 * 86_400 * 2,
            ..process
        };
        let expected = "100000|[web] <defunct>|web <defunct>|?|Jan02|59-12:00:00";
        assert_eq!(show(&zombie, "user,args,comm,tty,stime,etime"), expected);
        let old = Process { start_ticks: 0, ..zombie };
        assert_eq!(show(&old, "stime"), "2025");
    }
}
