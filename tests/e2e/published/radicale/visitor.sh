#!/bin/sh
# Stores each text as an event in a calendar of Radicale, through Traefik.
set -eu
request() { curl --silent --show-error --fail-with-body --max-time 150 --user admin:staple -H 'Host: calendar.test' "$@"; }
calendar=$URL/admin/calendar

case $1 in
set-up)
    request -X MKCALENDAR "$calendar/"
    ;;
upload)
    printf '%s\r\n' BEGIN:VCALENDAR VERSION:2.0 BEGIN:VEVENT "UID:$2" DTSTART:20200101T120000Z "SUMMARY:$3" END:VEVENT END:VCALENDAR |
        request -X PUT -H 'Content-Type: text/calendar' --data-binary @- "$calendar/$2.ics"
    ;;
download)
    event=$(request "$calendar/$2.ics") || { echo "$event"; exit 1; }
    echo "$event" | sed -n 's/^SUMMARY://p' | tr -d '\r\n'
    ;;
esac
