# Replays the log in /log on the files in $PGDATA, and leaves them as after a clean stop.
#
# $1 is the time at which to stop, or empty. $2 is the last segment, of which the log has the first $3 bytes.
# Prints the time of the last commit, in microseconds since 1970.
set -eu
cd "$PGDATA"
rm -f postmaster.pid

# The snapshot can have more of the last segment than the log.
fetch='cp /log/%f %p 2> /dev/null'
if [ "$(head -c "$3" "/log/$2.partial" 2> /dev/null | cksum)" != "$(head -c "$3" "pg_wal/$2" 2> /dev/null | cksum)" ]; then
    fetch="$fetch || cp /log/%f.partial %p 2> /dev/null"
fi

control() {
    LC_ALL=C pg_controldata | while IFS=: read -r name value; do [ "$name" != "$1" ] || echo "${value##* }"; done
}

# Without a server, no client can connect, and only the settings that the files record must be the same.
recover() {
    echo 'SELECT (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1e6)::bigint AS last_commit' |
        postgres --single -c config_file=/dev/null -c data_directory="$PGDATA" -c lc_messages=C -c jit=off \
            -c wal_level="$(control 'wal_level setting')" -c max_replication_slots=1000 \
            -c max_prepared_transactions="$(control 'max_prepared_xacts setting')" \
            -c track_commit_timestamp="$(control 'track_commit_timestamp setting')" \
            -c hot_standby=off -c archive_mode=off -c fsync=off -c restore_command="$fetch" \
            -c recovery_target_timeline=current -c recovery_target_action=promote -c "$1" template1 2> /tmp/errors
}

# Prints the position and the description of the selected records, if that begins with $1.
records() {
    start=$1; shift
    TZ=UTC pg_waldump --path=/tmp/wal --timeline="$(control "Latest checkpoint's TimeLineID")" "$@" 2> /dev/null |
        tail -n 10000 | while read -r line; do
            position=${line#*lsn: }
            case ${line#*desc: } in "$start "*) echo "${position%%,*} ${line#*desc: "$start" }" ;; esac
        done
}

# Recovery only stops at the next commit, but DROP DATABASE deletes its files before its commit. If that
# one is next, the target becomes the position of the previous commit.
target=recovery_target_time=$1
if [ -n "$1" ]; then
    mkdir /tmp/wal
    for file in "$PGDATA"/pg_wal/0* /log/*.partial /log/????????????????????????; do
        name=${file##*/}
        [ ! -e "$file" ] || ln -sf "$file" "/tmp/wal/${name%.partial}"
    done
    redo=$(control "Latest checkpoint's REDO location")
    for drop in $(records DROP --rmgr=Database --start="$redo" | cut -d ' ' -f 1); do
        next=$(records COMMIT --rmgr=Transaction --start="$drop" --limit=100 | head -n 1)
        [ -z "$next" ] || expr "${next#* }" '>' "$1" > /dev/null || continue
        previous=$(records COMMIT --rmgr=Transaction --start="$redo" --end="$drop" | tail -n 1)
        previous=${previous:-"$redo 0"}
        expr "${previous#* }" '>' "$1" > /dev/null || target=recovery_target_lsn=${previous%% *}
        break
    done
fi

touch recovery.signal
recover "$target" || case $(cat /tmp/errors) in
    # No commit follows the time.
    *'recovery ended before configured recovery target'*) recover recovery_target= ;;
    # The snapshot has the previous commit already.
    *'before consistent recovery point'*) [ "${target%%=*}" = recovery_target_lsn ] && rm recovery.signal && recover recovery_target= ;;
    *) false ;;
esac || { tail -n 3 /tmp/errors >&2; exit 1; }
