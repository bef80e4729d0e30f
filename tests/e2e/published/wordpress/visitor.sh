#!/bin/sh
# Uses the installer of WordPress, and its media library. `post TITLE` publishes a post.
set -eu
request() { curl --silent --show-error --fail-with-body --max-time 150 --cookie ~/cookies --cookie-jar ~/cookies "$@"; }
log_in() {
    request "$URL/wp-login.php" -d log=admin -d pwd=staple
    nonce=$(request "$URL/wp-admin/admin-ajax.php?action=rest-nonce")
}
media="$URL/?rest_route=/wp/v2/media"

case $1 in
set-up)
    request "$URL/wp-admin/install.php?step=2" -d weblog_title=Blog -d user_name=admin -d admin_email=admin@blog.test \
        -d admin_password=staple -d admin_password2=staple | grep -E 'Success!|Already Installed'
    ;;
post)
    log_in
    request "$URL/?rest_route=/wp/v2/posts" -H "X-WP-Nonce: $nonce" -d status=publish --data-urlencode "title=$2"
    ;;
upload)
    log_in
    printf %s "$3" | request "$media" -H "X-WP-Nonce: $nonce" -F "file=@-;filename=$2.txt"
    ;;
download)
    file=$(request "$media&slug=$2&_fields=source_url" | sed -n 's|\\/|/|g; s|.*"source_url":"\([^"]*\)".*|\1|p')
    request "$file"
    ;;
esac
