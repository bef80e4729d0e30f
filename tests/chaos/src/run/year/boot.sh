# boot.sh MEMORY FREEZER STATE_DIR AT_TIME OFFSET DAEMON...: starts a small machine, inside of a lab's node.
# MEMORY and FREEZER are the files with which it enters its cgroups.
set -eu
echo $$ > "$1"
echo $$ > "$2"
state=$3 at_time=$4 offset=$5
shift 5

cat /proc/sys/kernel/random/uuid > /run/swarm/boot_id
mount --bind /run/swarm/boot_id /proc/sys/kernel/random/boot_id
mount -o remount,errors=remount-ro "$state"

cd /

# The loop stands for `Restart=always` in the daemon's unit.
exec "$at_time" --control /run/swarm/clock.sock "$offset" \
    sh -c 'while :; do "$@"; echo "=== the daemon has exited with $?"; sleep 1; done' - "$@"
