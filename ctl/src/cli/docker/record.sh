#!/bin/sh
# Prints commands.txt: each line has the names of one command of Docker's client, with buildx, and after a
# colon its flags. Needs no daemon.
set -eu

walk() {
    help=$(docker "$@" --help)
    commands=$(echo "$help" | sed -n '/Commands:$/,/^$/s/^  \([a-z-]*\).*/\1/p')
    if [ -z "$commands" ]; then
        aliases=$(echo "$help" | sed -n '/^Aliases:/{n;s/ *docker //g;p;}')
        names=$(echo "$*${aliases:+,$aliases}" | tr , '\n' | sort -u | paste -s -d , -)
        flags=$(echo "$help" | sed -nE 's/^  ((-.), |    )(--[a-z0-9-]+).*/\2 \3/p' | xargs)
        echo "$names:${flags:+ $flags}"
    fi
    for command in $commands; do
        # Compose is compared by its results.
        [ "$command" = compose ] || (walk "$@" "$command")
    done
}

export LC_ALL=C
echo "# $(docker --version)"
walk | sort -u
