#!/bin/sh
# The steps of the official image of PostgreSQL: it prepares its directory as root, and creates the
# database before the first start.
set -eu
case $1 in -*) set -- postgres "$@" ;; esac
[ "$1" = postgres ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
    mkdir -p "$PGDATA"
    chmod 700 "$PGDATA"
    chown -R postgres "$PGDATA"
    exec chroot --userspec=postgres:postgres --skip-chdir / "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    user=${POSTGRES_USER:-postgres}
    echo "${POSTGRES_PASSWORD:-$(cat "$POSTGRES_PASSWORD_FILE")}" > /tmp/password
    initdb --username="$user" --pwfile=/tmp/password --encoding=UTF8 --locale=C
    rm /tmp/password
    echo 'host all all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
    printf '%s\n' "listen_addresses = '*'" 'jit = off' >> "$PGDATA/postgresql.conf"
    [ "$user" = postgres ] || echo "CREATE DATABASE $user" | postgres --single postgres
fi
exec "$@"
