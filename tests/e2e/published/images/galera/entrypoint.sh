#!/bin/sh
# Creates the database at the first start. Later, it finds the last transaction, as Debian's unit for systemd does.
set -eu
case $1 in
    -*) set -- mariadbd "$@" ;;
    *) exec "$@" ;;
esac
if [ -d /var/lib/mysql/mysql ]; then
    position=$("$@" --wsrep-recover 2>&1 | sed -n 's/.*Recovered position: //p')
    exec "$@" ${position:+"--wsrep-start-position=$position"}
fi
mariadb-install-db --skip-test-db --skip-name-resolve --force
mariadbd --bootstrap <<END
FLUSH PRIVILEGES;
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';
END
exec "$@" ${GALERA_BOOTSTRAP:+--wsrep-new-cluster}
