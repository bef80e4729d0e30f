#!/bin/sh
# Takes over the data directory, drops its rights, and creates the database at the first start.
set -eu
if [ "$(id -u)" = 0 ]; then
    chown -R server "$PGDATA"
    chmod 700 "$PGDATA"
    exec setpriv --reuid server --regid server --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    echo "$POSTGRES_PASSWORD" >/tmp/password
    # initdb refuses a directory that has any file, even a hidden one.
    initdb --username="$POSTGRES_USER" --pwfile=/tmp/password --encoding=UTF8 --locale=C
    rm /tmp/password
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    pg_ctl --options=--listen_addresses= start
    for script in /docker-entrypoint-initdb.d/*.sql; do
        [ ! -e "$script" ] || psql --username="$POSTGRES_USER" --set=ON_ERROR_STOP=1 --file="$script" postgres
    done
    pg_ctl stop
fi
exec "$@"
