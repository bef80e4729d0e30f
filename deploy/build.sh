#!/bin/sh
# Builds the archive of swarm with a compiler from the packages of Debian 12. On other distributions, it does
# that in a container. Vagrant and Lima run this script in their first machine.
set -eu

usage() {
    cat << 'END'
Install a compiler and build the archive of swarm

Usage: build.sh SOURCES DIRECTORY

Arguments:
  SOURCES    A .tar.gz file with the content of the repository
  DIRECTORY  Receives the release: the archive, its checksum and its version
END
}

say() {
    echo "build.sh: $*" >&2
}

die() {
    say "$@"
    exit 1
}

# Minutes of processor time that all cores share, and those that swarmctl needs on one core at the end.
MINUTES=40
LAST_MINUTES=6
# Memory in MiB for each compiler that runs at the same time, and for the rest. The largest one, that of
# swarmctl, needs 2900.
JOB_MEMORY=2400
RESERVED_MEMORY=1000

# Waits for locks, because a new machine can still be installing its own updates.
apt_install() {
    sh "$work/deploy/apt-get.sh" -qq update &&
        sh "$work/deploy/apt-get.sh" -qq install --no-install-recommends "$@" > /dev/null
}

# Runs this script in a container with Debian 12. The Rust of other distributions can be too old.
build_in_container() {
    say "building in a container with Debian 12"
    if command -v podman > /dev/null; then
        :
    elif command -v dnf > /dev/null; then
        dnf -q -y install podman > /dev/null
    else
        apt_install podman ca-certificates
    fi || die "failed to install podman: install it, or set SWARM_ARCHIVE"
    mkdir -p "$2"
    podman run --rm --network host --security-opt label=disable \
        -v "$(realpath "$0"):/build.sh:ro" -v "$(realpath "$1"):/sources.tar.gz:ro" -v "$(realpath "$2"):/dist" \
        docker.io/library/debian:12 sh /build.sh /sources.tar.gz /dist
}

case ${1:-}:$# in
    -h:1 | --help:1)
        usage
        exit
        ;;
    *:2) ;;
    *)
        usage >&2
        exit 2
        ;;
esac
[ -r "$1" ] || die "$1: no such file"
[ "$(id -u)" = 0 ] || die "must run as root: use sudo"
memory=$(awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo)
jobs=$(((memory - RESERVED_MEMORY) / JOB_MEMORY))
[ "$jobs" -gt 0 ] ||
    die "the build needs 4 GiB of memory, but this machine has $memory MiB: create it again, or set SWARM_ARCHIVE"
[ "$jobs" -le "$(nproc)" ] || jobs=$(nproc)

# /tmp can be in memory.
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
tar -xzf "$1" -C "$work"
# The user who fetches the result is not root.
umask 022
if ! grep -qx VERSION_CODENAME=bookworm /etc/os-release; then
    build_in_container "$@"
    exit
fi
say "building swarm on $jobs of $(nproc) cores: about $((MINUTES / jobs + LAST_MINUTES)) minutes"
# The packages with -web have the current Rust, for Debian's browsers.
apt_install rustc-web cargo-web gcc libc6-dev binutils ca-certificates ||
    die "failed to install Rust from Debian 12: correct the above, or set SWARM_ARCHIVE"
(
    cd "$work"
    # The sources have no history, from which the time of the files usually comes.
    SOURCE_DATE_EPOCH=$(date +%s) CARGO_HOME=$work/cargo CARGO_BUILD_JOBS=$jobs \
        cargo run --quiet --locked --package xtask -- dist --archive > /dev/null
)
mkdir -p "$2"
cp "$work"/target/dist/swarmd-* "$work"/target/dist/VERSION-* "$2"
say "built $(cd "$work/target/dist" && echo swarmd-*.tar.gz)"
