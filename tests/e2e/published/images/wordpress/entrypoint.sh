#!/bin/sh
# Copies WordPress into its volume at the first start. Apache drops its rights by itself.
set -eu
if [ ! -e wp-config.php ]; then
    cp --recursive --dereference --no-clobber /usr/share/wordpress/* .
    chown -R www-data:www-data .
fi
exec "$@"
