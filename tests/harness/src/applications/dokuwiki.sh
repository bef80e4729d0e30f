#!/bin/sh
# DokuWiki with the user admin. It has no setting for the proxy, because it trusts private addresses by default.
set -e
cd /var/lib/dokuwiki
mkdir -p acl
cd data
mkdir -p attic cache index locks log media_attic media_meta meta tmp
cat >/etc/dokuwiki/local.php <<'END'
<?php
$conf['useacl'] = 1;
$conf['superuser'] = '@admin';
$conf['updatecheck'] = 0;
END
echo '* @ALL 1' >../acl/acl.auth.php
echo "admin:$(printf secret | md5sum | cut -c-32):Admin:admin@example.com:admin" >../acl/users.auth.php
PHP_INI_SCAN_DIR=$(printf '%s:' /usr/share/php*-common/common /usr/share/php*-xml/xml)
export PHP_INI_SCAN_DIR
exec /usr/bin/php[0-9]* -d display_errors=stderr -S 0.0.0.0:8080 -t /usr/share/dokuwiki
