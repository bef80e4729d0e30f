#!/bin/sh
# Prepares a Debian system like the image of a cloud or a Vagrant box. Leaves keys for the host in /tmp.

useradd --create-home --shell /bin/bash --password '*' vagrant
echo 'vagrant ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/vagrant
# The SSH library of Debian's Vagrant fails with ECDSA.
ssh-keygen -q -t ed25519 -N '' -f /tmp/ssh.key
install -D -o vagrant -m 600 /tmp/ssh.key.pub /home/vagrant/.ssh/authorized_keys

# An address from the options of the kernel takes precedence.
cat > /etc/systemd/network/99-dhcp.network << 'END_OF_FILE'
[Match]
Name=eth0
[Network]
DHCP=ipv4
[DHCPv4]
ClientIdentifier=mac
END_OF_FILE

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=hub \
    -addext subjectAltName=IP:10.0.0.254 -keyout /tmp/server.key -out /tmp/server.crt
cp /tmp/server.crt /usr/local/share/ca-certificates
update-ca-certificates
