# boot.sh CGROUP STATE_DIR AT_TIME OFFSET DAEMON...: starts a small machine, inside of a lab's node.
set -eu
cgroup=$1 state=$2 at_time=$3 offset=$4
shift 4

cat /proc/sys/kernel/random/uuid > /run/swarm/boot_id
mount --bind /run/swarm/boot_id /proc/sys/kernel/random/boot_id
mount -o remount,errors=remount-ro "$state"

cd /sys/fs/cgroup
if [ -d freezer ]; then
    memory=memory/$cgroup limit=memory.limit_in_bytes
    mkdir -p "freezer/$cgroup/daemon" "$memory/daemon" "$memory/containers"
    echo $$ > "freezer/$cgroup/daemon/cgroup.procs"
else
    memory=$cgroup limit=memory.max
    mkdir -p "$memory/daemon" "$memory/containers"
    for parent in . "${cgroup%/*}" "$cgroup"; do
        echo +memory > "$parent/cgroup.subtree_control"
    done
fi
# Of 512 MiB, a kernel leaves about 450 MiB, and a daemon gives its containers 384 MiB.
echo 450M > "$memory/$limit"
echo 384M > "$memory/containers/$limit"
echo $$ > "$memory/daemon/cgroup.procs"
cd /

# The loop stands for `Restart=always` in the daemon's unit.
exec "$at_time" --control /run/swarm/clock.sock "$offset" \
    sh -c 'while :; do "$@"; echo "=== the daemon has exited with $?"; sleep 1; done' - "$@"
