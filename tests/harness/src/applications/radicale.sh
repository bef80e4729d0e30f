#!/bin/sh
# The calendar server Radicale with the user admin.
set -e
echo admin:secret >/data/users
exec python3 -m radicale --server-hosts 0.0.0.0:8080 --storage-filesystem-folder /data/calendars \
    --auth-type htpasswd --auth-htpasswd-filename /data/users --auth-htpasswd-encryption plain \
    --logging-level info 2>/data/log
