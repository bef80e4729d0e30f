#!/bin/sh
# Configures Apache and PHP, as the installation scripts of their packages would.
set -eu
ln -s /usr/bin/php[0-9]* /usr/bin/php
mkdir -p "$PHP_INI_SCAN_DIR" /var/www/html
for file in /usr/share/php[0-9]*/*/*.ini; do
    # Other extensions need these three, and PHP reads the files in the order of their names.
    case ${file##*/} in mysqlnd.ini | pdo.ini | xml.ini) order=10 ;; *) order=20 ;; esac
    ln -s "$file" "$PHP_INI_SCAN_DIR/$order-${file##*/}"
done
printf '%s\n' 'display_errors = off' 'log_errors = on' >"$PHP_INI_SCAN_DIR/errors.ini"
cat >/etc/apache2/apache2.conf <<'END'
Include mods-available/mpm_prefork.load
Include mods-available/authz_core.load
Include mods-available/dir.load
Include mods-available/php*.load
ServerName localhost
Listen 80
User www-data
Group www-data
PidFile /tmp/apache2.pid
ErrorLog /dev/stderr
DocumentRoot /var/www/html
DirectoryIndex index.php
<Directory />
    AllowOverride None
</Directory>
<Files *.php>
    SetHandler application/x-httpd-php
</Files>
END
