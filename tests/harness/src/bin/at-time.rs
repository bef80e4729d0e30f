//! `at-time SECONDS PROGRAM [ARGUMENT...]` runs a program, and all that it starts, at another date.
//!
//! Their wall clock begins at `SECONDS` since 1970, and advances as usual. The machine's clock does
//! not change, so the kernel still gives files their real times. With a sign, as in `+3600`, the
//! number is an offset from the machine's clock.
//!
//! With `--control SOCKET` before the time, the clock can be set while the programs run. A client
//! sends a line with a new time, and receives `ok` once all processes have it.
//!
//! Time namespaces only shift the monotonic clocks, and static programs cannot preload a library.
//! But programs read the clock through functions that the kernel maps into each of them, see
//! vdso(7). So this program follows its descendants like a debugger, and after each `execve`
//! replaces these functions in the private memory of that process. It only works on x86-64.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use rustix::process::{Pid, WaitOptions};
use rustix::time::{ClockId, clock_gettime};

/// The machine code of each replaced function. It begins with the offset in `rdx`, in seconds.
const FUNCTIONS: [(&str, &[u8]); 3] = [
    // mov eax, 228; syscall; test edi, edi (CLOCK_REALTIME is 0); jnz end; add [rsi], rdx; end: ret
    ("__vdso_clock_gettime", b"\xb8\xe4\0\0\0\x0f\x05\x85\xff\x75\x03\x48\x01\x16\xc3"),
    // mov eax, 96; syscall; test rdi, rdi; jz end; add [rdi], rdx; end: ret
    ("__vdso_gettimeofday", b"\xb8\x60\0\0\0\x0f\x05\x48\x85\xff\x74\x03\x48\x01\x17\xc3"),
    // mov eax, 201; syscall; add rax, rdx; test rdi, rdi; jz end; mov [rdi], rax; end: ret
    ("__vdso_time", b"\xb8\xc9\0\0\0\x0f\x05\x48\x01\xd0\x48\x85\xff\x74\x03\x48\x89\x07\xc3"),
];
/// The instruction that loads `rdx` from the distance in the next four bytes.
const LOAD_RDX: &[u8] = b"\x48\x8b\x15";
/// The instruction that jumps by the distance in the next four bytes.
const JUMP: &[u8] = b"\xe9";

/// New threads and processes are traced too, stop after `execve`, and end with this program.
const TRACE_OPTIONS: i32 = libc::PTRACE_O_TRACECLONE
    | libc::PTRACE_O_TRACEFORK
    | libc::PTRACE_O_TRACEVFORK
    | libc::PTRACE_O_TRACEEXEC
    | libc::PTRACE_O_EXITKILL;

/// The clock of the traced processes.
struct Clock {
    /// The result of [`shifted_vdso`].
    vdso: Vec<u8>,
    offset_seconds: i64,
    traced: HashSet<Pid>,
}

impl Clock {
    /// Gives the present offset to a process that has the replaced functions. An error means that
    /// it has ended, or has called `execve` and gets the offset from [`start_program`].
    fn update(&self, pid: Pid) -> Result<()> {
        let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"))?;
        let start = vdso_addresses(pid)?.start;
        let mut present = vec![0; self.vdso.len()];
        memory.read_exact_at(&mut present, start)?;
        ensure!(present == self.vdso, "the process has the functions of the kernel");
        Ok(memory.write_all_at(&self.offset_seconds.to_le_bytes(), start + present.len() as u64)?)
    }
}

fn main() -> Result<()> {
    ensure!(cfg!(target_arch = "x86_64"), "at-time only works on x86-64");
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (control, args) = match &args[..] {
        [flag, socket, rest @ ..] if flag == "--control" => {
            (Some(UnixListener::bind(socket).with_context(|| socket.clone())?), rest)
        }
        all => (None, all),
    };
    let [time, _program, ..] = args else {
        bail!("usage: at-time [--control SOCKET] SECONDS PROGRAM [ARGUMENT...]");
    };
    let clock = Arc::new(Mutex::new(Clock {
        vdso: shifted_vdso()?,
        offset_seconds: parse_offset(time)?,
        traced: HashSet::new(),
    }));
    if let Some(listener) = control {
        let clock = Arc::clone(&clock);
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let response = set_clock(&client, &clock)
                    .map_or_else(|error| format!("{error:#}"), |()| "ok".to_owned());
                drop(client.write_all(response.as_bytes())); // The client may have left.
            }
        });
    }
    // The shell stops itself, so that the program does not start before it is traced.
    let script = "kill -STOP $$; exec \"$@\"";
    let shell = Command::new("sh").args(["-c", script, "at-time"]).args(&args[1..]).spawn()?;
    let child = Pid::from_child(&shell);
    rustix::process::waitpid(Some(child), WaitOptions::UNTRACED)?;
    if let Err(error) = ptrace(libc::PTRACE_SEIZE, child, TRACE_OPTIONS) {
        rustix::process::kill_process(child, rustix::process::Signal::KILL)?;
        bail!("cannot trace the program, which also happens under a debugger: {error}");
    }
    rustix::process::kill_process(child, rustix::process::Signal::CONT)?;
    std::process::exit(follow(child, &clock)?);
}

fn parse_offset(time: &str) -> Result<i64> {
    let invalid = || format!("invalid time {time:?}: use seconds since 1970, or with a sign");
    if time.starts_with(['+', '-']) {
        return time.parse::<i32>().map(i64::from).with_context(invalid);
    }
    let seconds: u32 = time.parse().with_context(invalid)?;
    Ok(i64::from(seconds) - clock_gettime(ClockId::Realtime).tv_sec)
}

fn set_clock(client: &UnixStream, clock: &Mutex<Clock>) -> Result<()> {
    let mut time = String::new();
    BufReader::new(client).read_line(&mut time)?;
    let mut clock = clock.lock();
    clock.offset_seconds = parse_offset(time.trim())?;
    for pid in &clock.traced {
        drop(clock.update(*pid));
    }
    Ok(())
}

/// Handles the stops of all descendants until `child` ends, and returns its exit code.
fn follow(child: Pid, clock: &Mutex<Clock>) -> Result<i32> {
    loop {
        let Some((pid, status)) = rustix::process::wait(WaitOptions::empty())? else { continue };
        let mut clock = clock.lock();
        let Some(signal) = status.stopping_signal() else {
            clock.traced.remove(&pid);
            if pid == child {
                return Ok(status.exit_status().unwrap_or(1));
            }
            continue;
        };
        if clock.traced.insert(pid) {
            // The clock may have been set since this process has copied the memory of its parent.
            drop(clock.update(pid));
        }
        let resumed = match status.as_raw() >> 16 {
            0 => ptrace(libc::PTRACE_CONT, pid, signal),
            libc::PTRACE_EVENT_EXEC => start_program(pid, &mut clock),
            // A process that a signal has stopped must stay so until it receives SIGCONT.
            libc::PTRACE_EVENT_STOP if signal != libc::SIGTRAP => {
                ptrace(libc::PTRACE_LISTEN, pid, 0)
            }
            _ => ptrace(libc::PTRACE_CONT, pid, 0),
        };
        // A stopped process can be killed at any moment. The error only counts if it is still there.
        if resumed.is_err() && ptrace(libc::PTRACE_SETOPTIONS, pid, TRACE_OPTIONS).is_ok() {
            resumed.with_context(|| format!("cannot set the clock of process {pid}"))?;
        }
    }
}

/// Resumes a process that has just called `execve`, with the shifted clock.
fn start_program(pid: Pid, clock: &mut Clock) -> Result<()> {
    // A process can only have one tracer, so a nested `at-time` is left alone.
    if fs::read_link(format!("/proc/{pid}/exe"))? == std::env::current_exe()? {
        clock.traced.remove(&pid);
        return ptrace(libc::PTRACE_DETACH, pid, 0);
    }
    let memory = File::options().write(true).open(format!("/proc/{pid}/mem"))?;
    let vdso = [&clock.vdso[..], &clock.offset_seconds.to_le_bytes()].concat();
    memory.write_all_at(&vdso, vdso_addresses(pid)?.start)?;
    ptrace(libc::PTRACE_CONT, pid, 0)
}

fn vdso_addresses(pid: Pid) -> Result<std::ops::Range<u64>> {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let line = maps.lines().find(|line| line.ends_with("[vdso]")).context("there is no vDSO")?;
    let mut words = line.split(['-', ' ']);
    let mut address = || anyhow::Ok(u64::from_str_radix(words.next().context("no address")?, 16)?);
    Ok(address()?..address()?)
}

/// A copy of the vDSO, whose functions jump to [`FUNCTIONS`]. These are at its end, in place of
/// padding or section headers, which no program reads. The copy lacks the last eight bytes, from
/// which the functions read the offset.
fn shifted_vdso() -> Result<Vec<u8>> {
    let addresses = vdso_addresses(rustix::process::getpid())?;
    let mut original = vec![0; usize::try_from(addresses.end - addresses.start)?];
    File::open("/proc/self/mem")?.read_exact_at(&mut original, addresses.start)?;
    let mut shifted = original[..original.len() - size_of::<i64>()].to_vec();
    let mut start = shifted.len();
    for (name, body) in FUNCTIONS {
        let to_offset = u32::try_from(shifted.len() - start + body.len())?;
        let code = [LOAD_RDX, &to_offset.to_le_bytes(), body].concat();
        start -= code.len();
        shifted[start..][..code.len()].copy_from_slice(&code);
        let entry = find_symbol(&original, name).with_context(|| format!("no symbol {name}"))?;
        let jump = entry..entry + JUMP.len() + size_of::<u32>();
        let distance = u32::try_from(start - jump.end)?;
        shifted[jump].copy_from_slice(&[JUMP, &distance.to_le_bytes()].concat());
    }
    Ok(shifted)
}

/// The position of a function in the vDSO. The constants are named as in elf(5).
fn find_symbol(elf: &[u8], name: &str) -> Option<usize> {
    const E_SHOFF: usize = 40;
    const SECTION_BYTES: usize = 64;
    const SH_TYPE: usize = 4;
    const SH_OFFSET: usize = 24;
    const SH_SIZE: usize = 32;
    const SH_LINK: usize = 40;
    const SHT_DYNSYM: usize = 11;
    const SYMBOL_BYTES: usize = 24;
    const ST_VALUE: usize = 8;
    // The file is small, so the first four bytes of each field have its whole value.
    let read = |at: usize| Some(u32::from_le_bytes(*elf.get(at..)?.first_chunk()?) as usize);
    let mut sections = (read(E_SHOFF)?..elf.len()).step_by(SECTION_BYTES);
    let table = sections.clone().find(|section| read(section + SH_TYPE) == Some(SHT_DYNSYM))?;
    let names = read(sections.nth(read(table + SH_LINK)?)? + SH_OFFSET)?;
    let name_of = |symbol| elf.get(names + read(symbol)?..)?.split(|byte| *byte == 0).next();
    let first = read(table + SH_OFFSET)?;
    let mut symbols = (first..first + read(table + SH_SIZE)?).step_by(SYMBOL_BYTES);
    read(symbols.find(|symbol| name_of(*symbol) == Some(name.as_bytes()))? + ST_VALUE)
}

#[expect(unsafe_code, reason = "rustix has no ptrace")]
fn ptrace(request: libc::c_uint, pid: Pid, data: i32) -> Result<()> {
    // SAFETY: all requests of this program take numbers, and access none of its memory.
    let result = unsafe { libc::ptrace(request, pid.as_raw_pid(), 0_usize, i64::from(data)) };
    ensure!(result == 0, io::Error::last_os_error());
    Ok(())
}
