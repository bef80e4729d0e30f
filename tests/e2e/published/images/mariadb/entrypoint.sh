#!/bin/sh
# Takes over the data directory, drops its rights, and creates the database at the first start.
set -eu
if [ "$(id -u)" = 0 ]; then
    chown -R server:server /var/lib/mysql
    exec setpriv --reuid server --regid server --clear-groups "$0" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
    mariadb-install-db --datadir=/var/lib/mysql --skip-test-db --skip-name-resolve --force
    mariadbd --bootstrap <<END
FLUSH PRIVILEGES;
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';
END
fi
exec "$@"
