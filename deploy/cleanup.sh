#!/bin/sh
# Removes the containers, mounts and networks of this node after its daemon has stopped. Keeps the
# files of the node, so that a new daemon continues with the same identity.
#
# Usage: cleanup [STATE_DIRECTORY]
set -eu

# The cgroups of the containers, below the default --cgroup-parent or that of the systemd unit.
cgroups() {
    find /sys/fs/cgroup -depth -type d \( -path '*/swarmd/*' -o -path '*/swarmd-containers.service/*' \
        -o -path '*/swarmd-builds/*' -o -path '*/swarmd-plugins/*' -o -path '*/swarmd-backups/*' \) \
        2> /dev/null || true
}

# Prints the PIDs of containers and of the processes that outlive the daemon.
processes() {
    cgroups | while read -r cgroup; do
        # Processes outside of the PID namespace are listed as 0.
        grep -vx 0 "$cgroup/cgroup.procs" 2> /dev/null || true
    done
    for process in /proc/[0-9]*; do
        read -r name 2> /dev/null < "$process/comm" || continue
        case $name in
            swarm-shim | swarm-datapath | swarm-proxy) echo "${process#/proc/}" ;;
        esac
    done
}

# New processes can appear while others are killed.
attempts=50
while pids=$(processes) && [ -n "$pids" ]; do
    # shellcheck disable=SC2086 # one argument per PID
    kill -9 $pids 2> /dev/null || true
    attempts=$((attempts - 1))
    if [ "$attempts" = 0 ]; then
        echo "cleanup: processes do not exit: $pids" >&2
        exit 1
    fi
    sleep 0.1
done

cgroups | while read -r cgroup; do
    rmdir "$cgroup" 2> /dev/null || true
done

# The removal of the state must not reach into a share that a plugin has mounted. The kernel lists
# paths without links and with octal escapes. Inner mounts come first.
for directory in /run/swarm /var/lib/swarmd "${1:-/var/lib/swarmd}/plugins"; do
    directory=$(cd "$directory" 2> /dev/null && pwd -P) || continue
    cut -d ' ' -f 2 /proc/self/mounts | sed 's/\\/\\0/g' | sort -r | while read -r mount; do
        mount=$(printf %b "$mount")
        case $mount in
            "$directory"/*) umount -l "$mount" ;;
        esac
    done
done

if command -v apparmor_parser > /dev/null && [ -d /sys/kernel/security/apparmor ]; then
    apparmor_parser --remove /etc/apparmor.d/swarmd-container 2> /dev/null || true
fi

# The rules with which the daemon admits its interfaces in the firewall of the host.
for iptables in iptables ip6tables; do
    command -v "$iptables" > /dev/null || continue
    "$iptables" -w -t filter -S 2> /dev/null | grep -E -- '^-A .* --comment (swarmd|"swarmd")( |$)' |
        while read -r _ rule; do
            # xargs removes the quotes.
            printf '%s\n' "$rule" | xargs "$iptables" -w -t filter -D || true
        done
done

# A daemon that leaves its swarm removes its interfaces, but rules can remain.
cd /sys/class/net 2> /dev/null || exit 0
networks=$(ls -d sw-* 2> /dev/null) || networks=
# The bridges that users have named are in the group with the letters "swbr".
named=$(ip -o link show group $((0x73776272)) 2> /dev/null | cut -d: -f2)
for link in $networks $named; do
    # The other end of a pair is removed with the first.
    ip link delete "$link" 2> /dev/null || true
done
ip link delete swarm-wg 2> /dev/null || true
if ! command -v nft > /dev/null; then
    [ -z "$networks" ] ||
        echo "cleanup: needs nft to remove the packet filter rules: install nftables or reboot" >&2
    exit 0
fi
nft list tables | while read -r _ family table; do
    case $table in
        swarm-*) nft delete table "$family" "$table" ;;
    esac
done
