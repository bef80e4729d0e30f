#!/bin/sh
# Prints the facts that `facts.rs` reads, and changes nothing. A login script can print other lines.
fact() {
    echo "swarm-fact $1 $2"
}

fact hostname "$(uname -n)"
fact boot_id "$(cat /proc/sys/kernel/random/boot_id 2> /dev/null)"
fact system "$(uname -s)"
fact kernel "$(uname -r)"
fact architecture "$(uname -m)"
fact time "$(date +%s)"
fact free_kib "$(df -Pk /var/lib /usr /usr/local | awk 'NR > 1 { print $4 }' | sort -n | head -n 1)"
if [ -d /run/systemd/system ] || [ -e /run/openrc/softlevel ]; then
    fact has_init yes
fi
for tool in tar gzip sha256sum flock; do
    command -v $tool > /dev/null || fact missing_tool $tool
done
ip -o addr show up 2> /dev/null |
    awk '/scope global/ && !/temporary|deprecated|tentative/ { sub("/.*", "", $4); print "swarm-fact address", $2, $4 }'
ip -o link show 2> /dev/null | awk -F '[:@ ]+' '/POINTOPOINT/ { print "swarm-fact tunnel", $2 }'
if [ -e /usr/local/lib/swarmd/files ]; then
    fact installation archive
elif [ -e /usr/bin/swarmd ] && dpkg --listfiles swarmd > /dev/null 2>&1; then
    if dpkg --get-selections swarmd | grep -q hold || apt-cache madison swarmd 2> /dev/null | grep -q Packages; then
        fact installation apt
    else
        fact installation deb
    fi
elif [ -e /usr/bin/swarmd ]; then
    fact installation rpm
fi
[ ! -e /usr/local/lib/swarmd/incomplete ] || fact is_incomplete yes
[ ! -e /var/lib/swarmd/swarm.json ] || fact has_membership yes
