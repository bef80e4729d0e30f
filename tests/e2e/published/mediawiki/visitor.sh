#!/bin/sh
# Uses the API of MediaWiki without an account.
set -eu
request() { curl --silent --show-error --fail-with-body --max-time 150 "$@"; }
api="$URL/api.php?format=json"

case $1 in
set-up)
    request "$api&action=query&meta=siteinfo" | jq -en 'input.query.general.dbtype == "postgres"'
    ;;
upload)
    printf %s "$3" | request "$api" -F action=upload -F "filename=$2.txt" -F 'file=@-;filename=text' --form-string "token=+\\" |
        jq -en 'input | ., .upload.result == "Success"'
    ;;
download)
    file=$(request "$api&action=query&prop=imageinfo&iiprop=url&titles=File:$2.txt" | jq -er '.query.pages[].imageinfo[0].url')
    request "$file"
    ;;
esac
