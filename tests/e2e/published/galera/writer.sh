#!/bin/sh
# Offers each row to one member after the other, and prints whether one has confirmed it. A row has the size of the cluster.
sql() {
    for member in g1 g2 g3; do
        mariadb --host $member --connect-timeout 2 --user app --password=example --execute "$1" app 2> /dev/null && return
    done
}

until sql 'CREATE TABLE IF NOT EXISTS notes (id bigint PRIMARY KEY, members int)'; do sleep 1; done
size="variable_value FROM information_schema.global_status WHERE variable_name = 'wsrep_cluster_size'"
while sleep 0.2; do
    id=$(date +%s%N)
    if sql "REPLACE INTO notes SELECT $id, $size"; then echo "confirmed $id"; else echo "refused $id"; fi
done
