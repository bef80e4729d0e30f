# The database is a web server for the files of a volume. The application logs the row that it reads from
# there by name, and serves it.
set -eu
files=$(mktemp -d) follower=
trap 'rm -r "$files"; [ -z "$follower" ] || kill $follower' EXIT

# expect TEXT COMMAND...: waits until the command prints the text.
expect() {
    text=$1 end=$(($(date +%s) + 180))
    shift
    until found=$("$@" 2>&1) && [ "$found" = "$text" ]; do
        [ "$(date +%s)" -lt $end ] || { echo "$*: '$found' instead of '$text'" >&2; exit 1; }
        sleep 0.1
    done
}

page() {
    swarmctl run --rm --network host busybox:1 /bin/busybox wget -qO- "http://127.0.0.1:$1"
}

states() {
    swarmctl ps --all --format '{{.Names}}={{.State}}' | sort | xargs
}

before_reboot() {
    expect inactive swarmctl info --format '{{.Swarm.LocalNodeState}}'
    swarmctl network create shop
    swarmctl run -d --name db --network shop --restart unless-stopped -v rows:/rows busybox:1 \
        /bin/busybox httpd -f -h /rows
    swarmctl run -d --name app --network shop --restart always -p 127.0.0.1:8080:80 -w /www busybox:1 \
        /bin/busybox sh -c 'busybox httpd; last=; trap exit TERM
            while busybox sleep 0.2; do
                row=$(busybox wget -qO- http://db/row 2> /dev/null) && [ "$row" != "$last" ] || continue
                last=$row; echo "$row" > row; echo "read $row"
            done'

    # Type a row in a shell of the database, and follow it through the application.
    swarmctl logs -f app > "$files/logs" &
    follower=$!
    mkfifo "$files/keys"
    exec 3<> "$files/keys"
    echo 'test -t 0 && echo first > /rows/new && busybox mv /rows/new /rows/row; exit $?' >&3
    script -qec 'swarmctl exec -it db /bin/busybox sh' /dev/null <&3
    expect first page 8080/row
    echo second > "$files/row"
    swarmctl cp "$files/row" db:/rows
    expect 'read first read second' xargs -a "$files/logs"

    # Change the application, and keep the result as an image.
    echo new > "$files/version"
    swarmctl cp "$files/version" app:/www
    swarmctl commit app shop:2
    swarmctl run --name once shop:2 /bin/busybox cat /www/version > "$files/shown"
    expect new cat "$files/shown"
    expect 'app=running db=running once=exited' states
}

after_reboot() {
    expect 'app=running db=running once=exited' states
    expect new page 8080/version
    swarmctl cp db:/rows/row "$files"
    expect second cat "$files/row"
    echo third > "$files/row"
    swarmctl cp "$files/row" db:/rows
    expect third page 8080/row
    swarmctl logs app > "$files/logs"
    expect 'read first read second read third' sh -c "uniq '$files/logs' | xargs"

    # Only what nothing uses is removed.
    swarmctl system prune --force --volumes
    expect 'app=running db=running' states
    swarmctl stop -t 1 app db
    swarmctl system prune --force
    expect '' states
    expect '' swarmctl network ls --quiet --filter name=shop
    expect rows swarmctl volume ls --quiet
    swarmctl volume prune --force --all
    expect '' swarmctl volume ls --quiet
    swarmctl rmi shop:2
}

