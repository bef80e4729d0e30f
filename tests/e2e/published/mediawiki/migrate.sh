#!/bin/sh
# Creates the tables, or updates them for a new version.
set -eu
if php maintenance/showSiteStats.php --conf /setup/LocalSettings.php >/dev/null 2>&1; then
    exec php maintenance/update.php --conf /setup/LocalSettings.php --quick --skip-external-dependencies
fi
exec php maintenance/install.php --confpath /tmp --dbtype postgres --dbserver "$DB_HOST" --dbname wiki \
    --dbuser wiki --dbpass "$DB_PASSWORD" --pass "$ADMIN_PASSWORD" Wiki Admin
