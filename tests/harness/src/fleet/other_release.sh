#!/bin/sh
# Copies the release in the directory $1 to the current one, with $2 in place of the commit in its version.
# The script $3 runs in the directory of its programs.
set -eu
for version_file in "$1"/VERSION-*; do
    architecture=${version_file##*-}
    old=$(cat "$version_file")
    new=${old%+*}+$2
    if [ ${#old} != ${#new} ]; then
        echo "the version $old has no commit that $2 could replace" >&2
        exit 1
    fi
    tar -xzf "$1"/*-"$architecture".tar.gz --exclude 'demo*'
    name=$(echo swarmd-*-"$architecture")
    (
        cd "$name/root/usr/local/bin"
        LC_ALL=C sed -i "s/$old/$new/g" swarmd swarmctl
        # A daemon only replaces the processes whose program differs.
        echo "$new" | tee -a swarm-datapath >> swarm-proxy
        sh -ec "$3"
    )
    tar -cf - "$name" | gzip -1 > "$name.tar.gz"
    rm -r "$name"
    sha256sum "$name.tar.gz" > "$name.tar.gz.sha256"
    echo "$new" > "VERSION-$architecture"
done
