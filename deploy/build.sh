#!/bin/sh
# Builds the archive of swarm on a machine with Debian 12, with a compiler from Debian's packages. Vagrant
# and Lima run this script in their first machine.
set -eu

usage() {
    cat << 'END'
Install a compiler and build the archive of swarm

Usage: build.sh SOURCES DIRECTORY

Arguments:
  SOURCES    A .tar.gz file with the content of the repository
  DIRECTORY  Receives swarmd-VERSION-ARCHITECTURE.tar.gz and its checksum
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

install_compiler() {
    command -v apt-get > /dev/null || die "the build needs Debian 12: use it, or set SWARM_ARCHIVE"
    export DEBIAN_FRONTEND=noninteractive
    apt-get -qq update
    # The packages with -web have the current Rust, for Debian's browsers. A new machine can still be
    # installing its own updates.
    apt-get -qq -o DPkg::Lock::Timeout=600 install --no-install-recommends \
        rustc-web cargo-web gcc libc6-dev binutils ca-certificates > /dev/null ||
        die "failed to install Rust from Debian 12: use this release, or set SWARM_ARCHIVE"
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
say "building swarm on $jobs of $(nproc) cores: about $((MINUTES / jobs + LAST_MINUTES)) minutes"

# /tmp can be in memory.
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
tar -xzf "$1" -C "$work"
install_compiler
(
    cd "$work"
    # The sources have no history, from which the time of the files usually comes.
    SOURCE_DATE_EPOCH=$(date +%s) CARGO_HOME=$work/cargo CARGO_BUILD_JOBS=$jobs \
        cargo run --quiet --locked --package xtask -- dist --archive > /dev/null
)
# The user who fetches the result is not root.
umask 022
mkdir -p "$2"
cp "$work"/target/dist/swarmd-* "$2"
say "built $(cd "$work/target/dist" && echo swarmd-*.tar.gz)"
