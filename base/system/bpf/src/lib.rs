//! The few commands of bpf(2) that swarm needs, for the devices of containers and for the shortcut
//! of overlay networks. The numbers are those of `linux/bpf.h`.
//!
//! Each command passes only the start of `union bpf_attr`. The kernel takes the rest as zero.
#![allow(unsafe_code, reason = "rustix has no wrapper for bpf(2)")]

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};

const MAP_CREATE: u32 = 0;
const MAP_UPDATE_ELEM: u32 = 2;
const MAP_DELETE_ELEM: u32 = 3;
const PROG_LOAD: u32 = 5;
const PROG_ATTACH: u32 = 8;
const MAP_TYPE_HASH: u32 = 1;
const MAP_TYPE_PROG_ARRAY: u32 = 3;
const F_NO_PREALLOC: u32 = 1;
const F_ALLOW_MULTI: u32 = 2;
const PROG_TYPE_SCHED_CLS: u32 = 3;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
const VALUE_BYTES: u32 = 4;

/// An instruction in the encoding of RFC 9669, as `struct bpf_insn`.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Instruction {
    pub code: u8,
    registers: u8,
    pub offset: i16,
    pub number: i32,
}

impl Instruction {
    /// The two registers share a byte, in an order that depends on the machine.
    const TARGET_SHIFT: u8 = if cfg!(target_endian = "little") { 0 } else { 4 };
    const SOURCE_SHIFT: u8 = 4 - Self::TARGET_SHIFT;

    /// `target` and `source` are registers. Operands that the operation does not use are 0.
    #[must_use]
    pub fn new(code: u8, target: u8, source: u8, offset: i16, number: i32) -> Self {
        let registers = target << Self::TARGET_SHIFT | source << Self::SOURCE_SHIFT;
        Self { code, registers, offset, number }
    }

    pub fn target(self) -> u8 {
        self.registers >> Self::TARGET_SHIFT & 0xf
    }

    pub fn source(self) -> u8 {
        self.registers >> Self::SOURCE_SHIFT & 0xf
    }
}

/// A map in the kernel, whose values are 32-bit numbers.
pub struct Map {
    descriptor: OwnedFd,
    key_bytes: usize,
}

/// The arguments of the commands for one element.
#[repr(C)]
struct Element {
    map: RawFd,
    padding: u32,
    key: u64,
    value: u64,
}

impl Map {
    pub fn hash<Key>(entries_max: u32) -> io::Result<Self> {
        Self::create(MAP_TYPE_HASH, size_of::<Key>(), entries_max, F_NO_PREALLOC)
    }

    /// Its key is the number 0, and its value the descriptor of a program.
    pub fn for_one_program() -> io::Result<Self> {
        Self::create(MAP_TYPE_PROG_ARRAY, size_of::<u32>(), 1, 0)
    }

    fn create(kind: u32, key_bytes: usize, entries_max: u32, flags: u32) -> io::Result<Self> {
        let key_size = u32::try_from(key_bytes).map_err(io::Error::other)?;
        let arguments = [kind, key_size, VALUE_BYTES, entries_max, flags];
        // SAFETY: the arguments contain no pointers, and the result is a new descriptor.
        let descriptor = unsafe { OwnedFd::from_raw_fd(call(MAP_CREATE, &arguments)?) };
        Ok(Self { descriptor, key_bytes })
    }

    pub fn descriptor(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }

    pub fn insert(&self, key: &[u8], value: u32) -> io::Result<()> {
        self.change(MAP_UPDATE_ELEM, key, Some(&value))
    }

    pub fn remove(&self, key: &[u8]) -> io::Result<()> {
        self.change(MAP_DELETE_ELEM, key, None)
    }

    fn change(&self, command: u32, key: &[u8], value: Option<&u32>) -> io::Result<()> {
        assert_eq!(key.len(), self.key_bytes, "the kernel reads a whole key");
        let value = value.map_or(0, |value| std::ptr::from_ref(value) as u64);
        let element =
            Element { map: self.descriptor(), padding: 0, key: key.as_ptr() as u64, value };
        // SAFETY: the kernel only reads the key and the value, which have the sizes of this map.
        unsafe { call(command, &element) }.map(drop)
    }
}

/// Loads a program for traffic control, which the kernel verifies.
pub fn load_classifier(program: &[Instruction]) -> io::Result<OwnedFd> {
    load(PROG_TYPE_SCHED_CLS, program)
}

/// Lets a program decide on each access to a device in a cgroup of version 2, until that is removed.
pub fn limit_devices(cgroup: impl AsFd, program: &[Instruction]) -> io::Result<()> {
    #[repr(C)]
    struct Attach {
        target: RawFd,
        program: RawFd,
        kind: u32,
        flags: u32,
    }
    let loaded = load(PROG_TYPE_CGROUP_DEVICE, program)?;
    let arguments = Attach {
        target: cgroup.as_fd().as_raw_fd(),
        program: loaded.as_raw_fd(),
        kind: ATTACH_CGROUP_DEVICE,
        flags: F_ALLOW_MULTI,
    };
    // SAFETY: the arguments contain no pointers.
    unsafe { call(PROG_ATTACH, &arguments) }.map(drop)
}

fn load(kind: u32, program: &[Instruction]) -> io::Result<OwnedFd> {
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
    }
    let arguments = Load {
        kind,
        count: u32::try_from(program.len()).map_err(io::Error::other)?,
        instructions: program.as_ptr() as u64,
        // The kernel only checks the license for functions that these programs do not call.
        license: c"Apache-2.0".as_ptr() as u64,
    };
    // SAFETY: the kernel only reads the program and the text, and the result is a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(call(PROG_LOAD, &arguments)?) })
}

/// # Safety
/// `arguments` must be the start of `union bpf_attr` for the command, with valid pointers.
unsafe fn call<T>(command: u32, arguments: &T) -> io::Result<RawFd> {
    // SAFETY: the size is that of the arguments, and the caller guarantees the rest.
    let result = unsafe {
        libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(arguments), size_of::<T>())
    };
    RawFd::try_from(result).ok().filter(|number| *number >= 0).ok_or_else(io::Error::last_os_error)
}
