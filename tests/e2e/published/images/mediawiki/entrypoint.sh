#!/bin/sh
# Takes over the directory for uploads, but not its content. Apache drops its rights by itself.
set -eu
chown www-data:www-data images
exec "$@"
