#!/bin/sh
# Builds the archive of swarm with the rustup and the C compiler of Debian 13. On other distributions, it does
# that in a container. Vagrant and Lima run this script in one of their machines. Debian 12 on Arm could not
# link static programs for x86-64, because its libc6-dev-amd64-cross names two libraries that it lacks.
set -eu

usage() {
    cat << 'END'
Install a compiler and build the archive of swarm

Usage: build.sh SOURCES DIRECTORY [ARCHITECTURE...]

Arguments:
  SOURCES       A .tar.gz file with the repository. Without its .git, the version has no commit
  DIRECTORY     Receives the release: the archives, their checksums and versions, and a swarmctl for this
                machine. An archive is complete once its file VERSION-ARCHITECTURE exists
  ARCHITECTURE  x86_64 or aarch64 [default: that of this machine]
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

# Runs this script in a container with Debian 13. Other distributions can lack its packages.
build_in_container() {
    say "building in a container with Debian 13"
    if command -v podman > /dev/null; then
        :
    elif command -v dnf > /dev/null; then
        dnf -q -y install podman > /dev/null
    else
        apt_install podman ca-certificates
    fi || die "failed to install podman: install it, or set SWARM_ARCHIVE"
    podman run --rm --network host --security-opt label=disable \
        -v "$(realpath "$0"):/build.sh:ro" -v "$(realpath "$sources"):/sources.tar.gz:ro" \
        -v "$directory:/dist" docker.io/library/debian:13 sh /build.sh /sources.tar.gz /dist "$@"
}

case ${1:-}:$# in
    -h:1 | --help:1)
        usage
        exit
        ;;
    *:0 | *:1)
        usage >&2
        exit 2
        ;;
esac
sources=$1
directory=$2
shift 2
[ $# -gt 0 ] || set -- "$(uname -m)"
for architecture; do
    case $architecture in
        x86_64 | aarch64) ;;
        *) die "$architecture is not a valid architecture: use x86_64 or aarch64" ;;
    esac
done
[ -r "$sources" ] || die "$sources: no such file"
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
# git ignores a repository that belongs to another user.
tar -xzf "$sources" --no-same-owner -C "$work"
# The user who fetches the result is not root.
umask 022
mkdir -p "$directory"
directory=$(realpath "$directory")
if ! grep -qx VERSION_CODENAME=trixie /etc/os-release; then
    build_in_container "$@"
    exit
fi
say "building swarm on $jobs of $(nproc) cores: about $(($# * (MINUTES / jobs + LAST_MINUTES))) minutes"
apt_install rustup gcc libc6-dev binutils ca-certificates git ||
    die "failed to install the packages of Debian 13: correct the above, or set SWARM_ARCHIVE"
(
    cd "$work"
    # Debian's own Rust is older than the one that the sources need.
    RUSTUP_TOOLCHAIN=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
    export RUSTUP_TOOLCHAIN RUSTUP_HOME="$work/rustup" CARGO_HOME="$work/cargo"
    rustup toolchain install --profile minimal --no-self-update "$RUSTUP_TOOLCHAIN" >&2 ||
        die "failed to download Rust $RUSTUP_TOOLCHAIN: correct the above, or set SWARM_ARCHIVE"
    # xtask first tries the tools of all architectures, and writes each archive as soon as it is built.
    # The time of the files comes from the last commit, if there is one.
    time=$(git log -1 --format=%ct 2> /dev/null || date +%s)
    SOURCE_DATE_EPOCH=$time CARGO_BUILD_JOBS=$jobs \
        cargo run --quiet --locked --package xtask -- dist --archive --output="$directory" "$@" > /dev/null
)
say "built $(cd "$directory" && echo swarmd-*.tar.gz)"
