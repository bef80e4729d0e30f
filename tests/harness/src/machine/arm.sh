#!/bin/sh
# Makes unpacked Debian packages for Arm bootable without running any of their programs.
#
# Usage: arm.sh EMULATOR DNS, in the root directory of the new system.
version=$(ls usr/lib/modules)
"$1/usr/lib64/ld-linux-x86-64.so.2" --library-path "$1/usr/lib/x86_64-linux-gnu" \
    --argv0 depmod "$1/usr/bin/kmod" --basedir "$PWD" "$version"
cp "boot/vmlinuz-$version" vmlinuz
cp usr/bin/busybox ..

# The initial RAM disk only finds the disk. modules.dep lists dependencies after their users.
mkdir -p initrd/dev initrd/root
cp usr/bin/busybox initrd
cat > initrd/init << 'END_OF_FILE'
#!/busybox sh
for module in $(/busybox cat /modules); do /busybox insmod "/$module"; done
/busybox mount -t devtmpfs none /dev
/busybox mount -t ext4 /dev/vda /root
exec /busybox switch_root /root /sbin/init
END_OF_FILE
chmod +x initrd/init
grep -E '/(virtio_pci|virtio_blk|crc32c_generic|ext4)\.ko[^ ]*:' "usr/lib/modules/$version/modules.dep" |
    tr -d : | tr ' ' '\n' | tac | awk '!seen[$0]++' | while read -r module; do
    cp "usr/lib/modules/$version/$module" initrd
    basename "$module"
done > initrd/modules
(cd initrd && find . | busybox cpio -o -H newc) > initrd.img
rm -r initrd

cp usr/share/base-passwd/passwd.master etc/passwd
cp usr/share/base-passwd/group.master etc/group
cp usr/share/libc-bin/nsswitch.conf etc
ln -s mawk usr/bin/awk
: > etc/machine-id
echo "nameserver $2" > etc/resolv.conf
echo '127.0.0.1 localhost' > etc/hosts

# `ssh pi@ADDRESS` and its sudo work without a password. Only this host reaches the machine.
printf '%s\n' 'sshd:*:100:65534::/run/sshd:/usr/sbin/nologin' 'pi::1000:100::/:/bin/sh' >> etc/passwd
ssh-keygen -q -t ed25519 -N '' -f etc/ssh/ssh_host_ed25519_key
echo 'PermitEmptyPasswords yes' > etc/ssh/sshd_config
echo 'pi ALL=(ALL) NOPASSWD: ALL' > etc/sudoers.d/pi
printf '%s required pam_permit.so\n' auth account session > etc/pam.d/sudo
rm etc/pam.d/other

units=etc/systemd/system
mkdir -p $units/multi-user.target.wants $units/sysinit.target.wants
ln -s /usr/lib/systemd/system/ssh.service $units/multi-user.target.wants
ln -s /usr/lib/systemd/system/systemd-networkd.service $units/multi-user.target.wants
ln -s /usr/lib/systemd/system/systemd-network-generator.service $units/sysinit.target.wants
# The machine has no terminal, and no hardware that needs a database.
for unit in systemd-firstboot systemd-hwdb-update systemd-journal-catalog-update serial-getty@ getty@ \
    getty-static sshd-keygen; do
    ln -s /dev/null "$units/$unit.service"
done
# udev only initializes the devices of the machine, whose drivers are loaded by name.
printf '%s\n' virtio_net virtio_console > etc/modules-load.d/machine.conf
mkdir $units/systemd-udev-trigger.service.d
printf '%s\n' '[Service]' ExecStart= 'ExecStart=udevadm trigger -c add -s net -s block -s virtio-ports' \
    > $units/systemd-udev-trigger.service.d/machine.conf
