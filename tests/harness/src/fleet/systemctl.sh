#!/bin/sh
# Stands in for systemd on the machines of a lab, under the names systemctl, systemd-run and reboot. Like
# the real unit, it runs `ExecStartPre` and restarts the daemon, and a start fails if the daemon exits.
# shellcheck disable=SC1091 # the files only exist on the machine
. /run/machine
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

supervise() {
    echo $$ > /run/supervisor.pid
    while true; do
        eval "$(sed -n 's/^ExecStartPre=-//p' /etc/systemd/system/swarmd.service)"
        . /etc/default/swarmd
        # shellcheck disable=SC2086 # it has several options
        swarmd $SWARMD_OPTIONS &
        echo $! > /run/swarmd.pid
        wait $!
        touch /run/swarmd.exited
        sleep 1
    done
}

stop() {
    for file in /run/supervisor.pid /run/swarmd.pid; do
        pid=$(cat $file 2> /dev/null) || continue
        kill "$pid" 2> /dev/null
        while [ -e "/proc/$pid" ]; do sleep 0.02; done
    done
    rm -f /run/supervisor.pid /run/swarmd.pid /run/swarmd.exited
}

case "${0##*/} $*" in
    reboot*) touch "$NODE_DIR/reboot" ;;
    systemd-run*)
        while [ "${1#/}" = "$1" ]; do shift; done
        env -i setsid "$@" < /dev/null > /dev/null 2>&1 &
        ;;
    *supervise) supervise ;;
    *' enable '*) touch /etc/swarmd-is-enabled ;;
    *' disable '*) rm /etc/swarmd-is-enabled ;;
    *' stop '*) stop ;;
    *' restart'*)
        stop
        env -i setsid "$0" supervise < /dev/null >> "$NODE_DIR/swarmd.log" 2>&1 &
        until [ "$1" = --no-block ] || swarmctl version > /dev/null 2>&1; do
            [ ! -e /run/swarmd.exited ] || exit 1
            sleep 0.05
        done
        ;;
    *' show '*) exit 1 ;;
esac
