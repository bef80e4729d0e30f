#!/bin/sh
# Gives the data directory to the user that PUID and PGID select, and becomes that user.
set -eu
chown "$PUID:$PGID" /data
exec setpriv --reuid "$PUID" --regid "$PGID" --clear-groups "$@"
