#!/bin/sh
# member.sh start|stop|run NAME COMMAND...: controls a program that uses the files in the directory `root` beside this script.
# It shares the network and the processes of its machine, but has its own data, and NAME as its hostname.
set -eu
action=$1 name=$2 root=${0%/*}/root own=${0%/*}/$2
shift 2
case $action in
    start)
        rm -rf "$own/run"
        install -d -o 999 -g 999 "$own/data" "$own/tmp" "$own/run"
        setsid sh "$0" run "$name" "$@" < /dev/null >> "$own/log" 2>&1 &
        echo $! > "$own/pid"
        ;;
    stop)
        pid=$(cat "$own/pid")
        kill "$pid"
        while [ -e "/proc/$pid" ]; do sleep 0.02; done
        ;;
    run) exec unshare --mount --uts sh "$0" enter "$name" "$@" ;;
    enter)
        hostname "$name"
        mkdir -p "$root/dev" "$root/proc" "$root/tmp"
        mount --rbind /dev "$root/dev"
        mount -t tmpfs tmpfs "$root/dev/shm"
        mount --bind /proc "$root/proc"
        mount --bind "$own/data" "$root/data"
        mount --bind "$own/tmp" "$root/tmp"
        # In the image, /var/run may be an absolute link.
        mount --bind "$own/run" "$root$(chroot "$root" realpath /var/run/postgresql)"
        exec env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 chroot --userspec postgres:postgres "$root" "$@"
        ;;
esac
