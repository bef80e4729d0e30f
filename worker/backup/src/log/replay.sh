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

setting() {
    LC_ALL=C pg_controldata | while IFS=': ' read -r name _ value; do [ "$name" != "$1" ] || echo "$value"; done
}

# Without a server, no client can connect, and only the settings that the files record must be the same.
recover() {
    touch recovery.signal
    echo 'SELECT (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1e6)::bigint AS last_commit' |
        postgres --single -c config_file=/dev/null -c data_directory="$PGDATA" -c lc_messages=C -c jit=off \
            -c wal_level="$(setting wal_level)" -c max_prepared_transactions="$(setting max_prepared_xacts)" \
            -c track_commit_timestamp="$(setting track_commit_timestamp)" -c max_replication_slots=1000 \
            -c hot_standby=off -c archive_mode=off -c fsync=off -c restore_command="$fetch" \
            -c recovery_target_timeline=current -c recovery_target_action=promote -c recovery_target_time="$1" \
            template1 2> /tmp/errors
}

# If no commit follows the time, the log ends before it, and PostgreSQL counts that as an error.
recover "$1" || case $(cat /tmp/errors) in
    *'recovery ended before configured recovery target'*) recover '' ;;
    *) false ;;
esac || { tail -n 3 /tmp/errors >&2; exit 1; }
