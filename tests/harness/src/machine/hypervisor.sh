#!/bin/sh
# Mounts a writable copy of a system with libvirt and Vagrant, and adds a box.
#
# Usage: hypervisor.sh SYSTEM ROOT BOX KERNEL_OPTIONS, in the namespaces of the test.
mkdir "$2" "$2.changes" "$2.work"
mount -t overlay overlay -o "lowerdir=$1,upperdir=$2.changes,workdir=$2.work" "$2"
cd "$2" || exit
# Without the cgroups and devices of the host, libvirt cannot change them, and does not try KVM.
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -sf pts/ptmx dev/ptmx
mkdir -p dev/net
mknod dev/net/tun c 10 200
cat >> etc/libvirt/qemu.conf << 'END_OF_FILE'
user = "root"
group = "root"
security_driver = "none"
dynamic_ownership = 0
remember_owner = 0
namespaces = []
cgroup_controllers = []
stdio_handler = "file"
END_OF_FILE
echo 'auth_unix_rw = "none"' >> etc/libvirt/libvirtd.conf
# The machines have no DNS server.
: > etc/resolv.conf
echo "127.0.0.1 localhost $(hostname)" > etc/hosts

mkdir system box
mount --bind -o ro "$3" system
echo '{"provider": "libvirt", "format": "qcow2", "virtual_size": 4}' > box/metadata.json
# The disk has no boot loader.
cat > box/Vagrantfile << END_OF_FILE
Vagrant.configure("2") do |config|
  config.ssh.private_key_path = "/system/ssh.key"
  # Otherwise, the plugin presses the power button even with --force, and waits for a shutdown.
  config.vm.graceful_halt_timeout = 0
  config.vm.provider :libvirt do |vm|
    vm.driver = "qemu"
    vm.cpu_mode, vm.cpu_model = "custom", "Haswell-noTSX"
    vm.graphics_type, vm.video_type = "none", "none"
    vm.kernel, vm.initrd, vm.cmd_line = "/system/vmlinuz", "/system/initrd.img", "$4"
  end
end
END_OF_FILE
chroot . qemu-img convert -O qcow2 /system/disk.img /box/box.img
tar -cf debian.box -C box .
rm -r box
