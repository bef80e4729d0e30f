#!/bin/sh
# Creates the database before the first start, like the entrypoint of the official image.
set -e
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
if [ "$1" = postgres ] && [ ! -e "$PGDATA/PG_VERSION" ]; then
    initdb --username=postgres --no-sync --encoding=UTF8 --locale=C --auth-host=scram-sha-256 \
        --auth-local=trust --pwfile="$POSTGRES_PASSWORD_FILE"
    echo "host all all all scram-sha-256" >> "$PGDATA/pg_hba.conf"
fi
exec "$@"
