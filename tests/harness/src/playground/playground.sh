#!/bin/sh
# The command `playground` of the laptop. It controls the machines, as their provider's console would.
set -eu
request=$(dirname "$(readlink -f "$0")")/request

send() {
    echo "$1" > "$request.new"
    mv "$request.new" "$request"
    while [ -e "$request" ]; do sleep 0.05; done
}

# These functions repeat the tutorial up to the first order, for the guides that build on it.
create_swarm() {
    swarmctl context create playground --host ssh://root@machine-1
    swarmctl context use playground
    swarmctl init
    for machine in machine-2 machine-3; do
        ssh -n $machine swarmctl join --token "$(swarmctl join-token -q worker)" machine-1
    done
}

enable_https() {
    swarmctl update --acme https://10.0.0.254:14000/dir --acme-root ~/playground-ca.crt
}

deploy_shop() {
    cd ~/shop
    swarmctl build -q --tag shop:1 .
    swarmctl build -q --build-arg VERSION=2 --tag shop:2 .
    openssl rand -hex 16 > db_password
    enable_https
    swarmctl deploy
}

case "$# ${1:-} ${2:-}" in
    '1 swarm ') create_swarm ;;
    '1 shop ') create_swarm; deploy_shop ;;
    '1 blog ')
        send blog
        ssh -n machine-1 sh "$(dirname "$request")/blog/install.sh"
        ;;
    '1 new-wordpress ') ssh -n machine-1 publish-image wordpress:6 ;;
    '1 postgres ') send postgres ;;
    '1 floating-address ')
        send floating-address
        cp -r "$(dirname "$request")/floating-address" ~
        ;;
    '1 guestbook ')
        send postgres
        send guestbook
        cp -r "$(dirname "$request")/guestbook" ~
        create_swarm
        enable_https
        ;;
    '1 postgres-cluster ')
        send postgres-cluster
        cp -r "$(dirname "$request")/postgres-cluster" ~
        create_swarm
        swarmctl node promote machine-2 machine-3
        ;;
    '2 power-on machine-'[1-5] | '2 power-off machine-'[1-5] | '2 wipe machine-'[1-5] | \
        '2 unplug machine-'[1-5] | '2 plug machine-'[1-5])
        send "$1 $2"
        ;;
    '1 s3 ')
        send s3
        until curl -fs --cacert /etc/ssl/certs/ca-certificates.crt https://s3.example.com/minio/health/cluster; do
            sleep 0.1
        done
        ;;
    *)
        cat >&2 << 'END'
Usage: playground COMMAND

  power-off MACHINE   Cut the power of a machine, from machine-1 to machine-5
  power-on MACHINE    Boot it again
  wipe MACHINE        Replace it with a new machine that has the same name and address
  unplug MACHINE      Disconnect it from the network
  plug MACHINE        Connect it again
  swarm               Create the three-node swarm of the tutorial
  shop                Create that swarm, and deploy the shop on it
  blog                Install Docker on machine-1, and run WordPress with Docker Compose in /srv/blog
  new-wordpress       After that, give the tag wordpress:6 a new image in the mirror of Docker Hub
  guestbook           Create that swarm, and the files and images for the guide to PostgreSQL
  postgres-cluster    Create a swarm of three managers, and the files and the image for the guide to that example
  floating-address    Add the files and the image for keepalived, as in the guide to routes
  postgres            Add the image postgres:15 to the mirror of Docker Hub
  s3                  Start https://s3.example.com/acme, with the keys example-key and example-secret
END
        exit 2
        ;;
esac
