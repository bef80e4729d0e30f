//! TAP devices with segmentation and checksum offload, and the TUN device of a mesh.
#![allow(unsafe_code, reason = "TAP devices are made by ioctl, which no safe wrapper offers")]

use std::fs::{File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, chmod, mknodat};
use rustix::io::Errno;

use crate::segment::VNET_HEADER_LEN;

// Flags of `linux/if_tun.h`.
const IFF_TUN: u16 = 0x0001;
const IFF_TAP: u16 = 0x0002;
const IFF_NO_PI: u16 = 0x1000; // No "packet information" before each frame.
const IFF_VNET_HDR: u16 = 0x4000; // A `virtio_net_hdr` before each frame.
const TUN_F_CSUM: libc::c_ulong = 0x01; // Checksum offload.
const TUN_F_TSO4: libc::c_ulong = 0x02; // TCP segmentation offload for IPv4.
const TUN_F_TSO6: libc::c_ulong = 0x04; // The same for IPv6.

/// The file through which TAP devices are created, and its major and minor number.
const CONTROL_PATH: &str = "/dev/net/tun";
const CONTROL_MAJOR: u32 = 10;
const CONTROL_MINOR: u32 = 200;

// Requests for `ioctl` of `linux/if_tun.h`.
const TUNSETIFF: libc::c_ulong = 0x4004_54ca;
const TUNSETOFFLOAD: libc::c_ulong = 0x4004_54d0;
const TUNSETVNETHDRSZ: libc::c_ulong = 0x4004_54d8;

/// The mask of the node addresses of a mesh. The ingress network uses 241.0.0.0/8.
const MESH_NETMASK: Ipv4Addr = Ipv4Addr::new(255, 0, 0, 0);

/// A `struct ifreq`: the name of an interface, followed by a value.
type InterfaceRequest = [u8; size_of::<libc::ifreq>()];

/// A TAP or TUN device. The kernel deletes it when its last descriptor is closed.
#[derive(Debug)]
pub(crate) struct Device(File);

impl Device {
    /// Creates a TAP device in the network namespace of the calling thread.
    pub(crate) fn create(name: &str) -> io::Result<Self> {
        let Self(file) = Self::open(name, IFF_TAP | IFF_NO_PI | IFF_VNET_HDR)?;
        let fd = file.as_raw_fd();
        let header_len = libc::c_int::try_from(VNET_HEADER_LEN).expect("the header has ten bytes");
        // SAFETY: the argument is a pointer to an int that outlives the call.
        check_ioctl(unsafe { libc::ioctl(fd, TUNSETVNETHDRSZ as _, &raw const header_len) })?;
        let offloads = TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6;
        // SAFETY: the argument is a number, not a pointer.
        if let Err(error) = check_ioctl(unsafe { libc::ioctl(fd, TUNSETOFFLOAD as _, offloads) }) {
            // Without offload the kernel sends complete packets one at a time.
            tracing::warn!(%error, device = name, "segmentation offload not available: encrypted networks are slower");
        }
        Ok(Self(file))
    }

    /// Creates a TUN device, whose packets begin with their IP header.
    pub(crate) fn create_tun(name: &str) -> io::Result<Self> {
        Self::open(name, IFF_TUN | IFF_NO_PI)
    }

    fn open(name: &str, flags: u16) -> io::Result<Self> {
        let mut request = interface_request(name, &flags.to_ne_bytes())?;
        let file = open_control(Path::new(CONTROL_PATH))?;
        // SAFETY: the request has the size of a `struct ifreq`, and outlives the call.
        check_ioctl(unsafe {
            libc::ioctl(file.as_raw_fd(), TUNSETIFF as _, request.as_mut_ptr())
        })?;
        Ok(Self(file))
    }

    /// Gives a TUN device its address in a mesh, with the route to the other nodes, and activates
    /// it. The kernel ignores settings that the device already has.
    pub(crate) fn bring_up(name: &str, address: Ipv4Addr, mtu: u16) -> io::Result<()> {
        // A `struct sockaddr_in`: the family, the port 0, and the address.
        let socket_address = |address: Ipv4Addr| {
            [&(libc::AF_INET as u16).to_ne_bytes()[..], &[0, 0], &address.octets()].concat()
        };
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        for (command, value) in [
            (libc::SIOCSIFMTU, libc::c_int::from(mtu).to_ne_bytes().to_vec()),
            (libc::SIOCSIFADDR, socket_address(address)),
            (libc::SIOCSIFNETMASK, socket_address(MESH_NETMASK)),
            (libc::SIOCSIFFLAGS, ((libc::IFF_UP | libc::IFF_NOARP) as u16).to_ne_bytes().to_vec()),
        ] {
            let mut request = interface_request(name, &value)?;
            let fd = socket.as_raw_fd();
            // SAFETY: the request has the size of a `struct ifreq`, and outlives the call.
            check_ioctl(unsafe { libc::ioctl(fd, command as _, request.as_mut_ptr()) })?;
        }
        Ok(())
    }

    /// Adopts a device that another process created.
    pub(crate) fn adopt(fd: OwnedFd) -> Self {
        Self(fd.into())
    }

    /// Duplicates the device for another process, which must then be its only user.
    pub(crate) fn share(&self) -> io::Result<OwnedFd> {
        Ok(self.0.try_clone()?.into())
    }

    /// Reads a packet, or a frame with its `virtio_net_hdr`; `WouldBlock` if there is none.
    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(&self.0, buffer)?)
    }

    /// Writes a packet, or a frame that starts with its `virtio_net_hdr`.
    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<()> {
        rustix::io::write(&self.0, bytes)?;
        Ok(())
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn interface_request(name: &str, value: &[u8]) -> io::Result<InterfaceRequest> {
    if name.is_empty() || name.len() >= libc::IFNAMSIZ || name.contains(['/', '\0']) {
        let problem = format!("{name:?} is not a device name of 1 to 15 bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
    }
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..value.len()].copy_from_slice(value);
    Ok(request)
}

/// Opens the control device. Its file is normally created at boot by udev or kmod; without them it
/// is created here. Opening it makes the kernel load the module `tun`.
fn open_control(path: &Path) -> io::Result<File> {
    let open = || {
        OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC)
            .open(path)
    };
    let opened = match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create_control(path).and_then(|()| open())
        }
        opened => opened,
    };
    opened.map_err(|error| {
        let text = format!("{}: {error}: run `modprobe tun`", path.display());
        io::Error::new(error.kind(), text)
    })
}

/// Fails if this machine cannot create the devices of tunnels.
pub fn check_devices() -> io::Result<()> {
    open_control(Path::new(CONTROL_PATH)).map(drop)
}

/// Creates the device file with the permissions that the kernel gives it.
fn create_control(path: &Path) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    }
    let mode = Mode::from_raw_mode(0o666);
    let number = rustix::fs::makedev(CONTROL_MAJOR, CONTROL_MINOR);
    match mknodat(CWD, path, FileType::CharacterDevice, mode, number) {
        Ok(()) => Ok(chmod(path, mode)?), // The umask has restricted the mode.
        Err(Errno::EXIST) => Ok(()),      // Created in the meantime.
        Err(errno) => Err(errno.into()),
    }
}

fn check_ioctl(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_control_device_is_created() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root to create devices");
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("net/tun");
        open_control(&path).unwrap();
        // No file can be created in `/proc`.
        let error = open_control(Path::new("/proc/tun")).unwrap_err();
        assert!(error.to_string().contains("modprobe tun"), "{error}");
    }
}
