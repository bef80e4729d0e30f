#!/bin/sh
# Creates and removes a swarm of Lima machines on macOS or Linux, or builds a release in such a machine.
set -eu

usage() {
    cat << 'END'
Create or remove a swarm of Lima machines, or build a release for other machines

Usage: swarm.sh up | down | forward [[LOCAL_PORT:]PORT...] | dist [ARCHITECTURE...]

`forward` makes TCP ports of the first manager available at localhost until you press Ctrl-C. The default
is 8080 8000:80 8443:443, which includes the ports of routes.

`dist` writes the archives for x86_64 and aarch64, or only the named ones, to target/dist. It adds a
swarmctl for this computer, which needs Rust.

Environment variables:
  SWARM_MANAGERS  Number of managers [default: 1]
  SWARM_WORKERS   Number of workers [default: 2]
  SWARM_CPUS      CPUs of each machine [default: 1]
  SWARM_MEMORY    Memory of each machine in GiB [default: 1]
  SWARM_ARCHIVE   Archive of swarm: a file or https URL [default: the one in target/dist]

Without an archive, the first machine builds it for target/dist. A machine that builds gets at least 2 CPUs
and 6 GiB.
END
}

die() {
    echo "swarm.sh: $*" >&2
    exit 1
}

# Prints the first address of a machine in the network of the machines.
address() {
    limactl shell --workdir / "$1" hostname -I | tr ' ' '\n' | grep -m1 '^192\.168\.104\.'
}

# Creates a machine with a number of CPUs and GiB of memory unless it exists, and starts it.
create() {
    limactl list --quiet | grep -qxF "$1" ||
        limactl create --tty=false --name "$1" --cpus "$2" --memory "$3" "$here/swarm.yaml"
    limactl start --tty=false "$1"
}

# Prints the larger of two numbers. Memory can have a fraction.
larger() {
    awk -v a="$1" -v b="$2" 'BEGIN { print (a > b ? a : b) }'
}

# Prints the arguments of this script with which a failed build continues.
retry_arguments() {
    if [ "$builder" = "$first" ]; then echo up; else echo "dist$unfinished"; fi
}

# Builds the archives of the architectures $2... in the machine $1, and copies them to the host. Sets
# `archive` to the last of them. If the build fails or is interrupted, the finished ones are still copied.
build() {
    builder=$1
    shift
    create "$builder" "$(larger "$cpus" 2)" "$(larger "$memory" 6)"
    mkdir -p "$dist"
    work=$(mktemp -d "$dist/incomplete.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    # The variable keeps macOS from adding a file with attributes for each file. The version of the
    # programs comes from .git.
    COPYFILE_DISABLE=1 tar -czf "$work/sources.tar.gz" --exclude=./target -C "$root" .
    limactl copy "$work/sources.tar.gz" "$root/deploy/build.sh" "$builder:/tmp/"
    limactl shell --workdir / "$builder" sudo rm -rf /tmp/dist
    # Ctrl-C only ends the build.
    trap : INT
    status=0
    limactl shell --workdir / "$builder" sudo sh /tmp/build.sh /tmp/sources.tar.gz /tmp/dist "$@" || status=$?
    trap 'exit 1' INT
    unfinished=
    for architecture; do
        if ! limactl shell --workdir / "$builder" test -s "/tmp/dist/VERSION-$architecture"; then
            unfinished="$unfinished $architecture"
            continue
        fi
        name=$(limactl shell --workdir / "$builder" sh -c "cd /tmp/dist && echo swarmd-*-$architecture.tar.gz")
        for file in "VERSION-$architecture" "$name.sha256" "$name"; do
            limactl copy "$builder:/tmp/dist/$file" "$work/$file"
        done
        # A release has one archive for each architecture. It appears last, and only if it is complete.
        rm -f "$dist"/swarmd-*-"$architecture".tar.gz*
        mv "$work/VERSION-$architecture" "$work/$name.sha256" "$work/$name" "$dist"
        archive=$dist/$name
        [ "$status" = 0 ] || echo "Kept $archive." >&2
    done
    [ "$status$unfinished" = 0 ] || die "the build has failed: correct the above, and run \`$0 $(retry_arguments)\`"
}

dist() {
    [ $# -gt 0 ] || set -- x86_64 aarch64
    for architecture; do
        case $architecture in
            x86_64 | aarch64) ;;
            *) die "$architecture is not a valid architecture: use x86_64 or aarch64" ;;
        esac
    done
    command -v cargo > /dev/null || die "Rust is not installed: see https://rustup.rs"
    # Other clones have no commit in their version, so that `swarmctl upgrade` would see no change.
    [ -d "$root/.git" ] || die "$root has no directory .git: use a clone, not a work tree or a download"
    # The client comes first, because a problem with Rust shows within seconds.
    cargo install --locked --force --path "$root/ctl" --root "$target/client"
    build swarm-builder "$@"
    limactl delete --force swarm-builder
    # macOS kills a program whose file was overwritten in place.
    rm -f "$dist/swarmctl"
    cp "$target/client/bin/swarmctl" "$dist"
    echo "Built the release in $dist. Its swarmctl installs it:"
    echo "    export PATH=\"$dist:\$PATH\""
    echo "    swarmctl init ssh://root@ADDRESS"
}

# Installs swarm on a machine. Further arguments are variables for install.sh.
install() {
    name=$1
    shift
    source=$archive
    if [ -f "$archive" ]; then
        source=/tmp/swarm.tar.gz
        limactl copy "$archive" "$name:$source"
        limactl copy "$archive.sha256" "$name:$source.sha256"
    fi
    limactl copy "$root/deploy/install.sh" "$name:/tmp/install.sh"
    own=$(address "$name") || die "$name has no address in the network user-v2"
    limactl shell --workdir / "$name" sudo env SWARM_ARCHIVE="$source" \
        SWARM_ARGS="--advertise-addr=$own" "$@" sh /tmp/install.sh
}

# Creates a machine that joins the swarm with a role.
member() {
    create "$1" "$cpus" "$memory"
    # The token is only in pipes and in a file that root can read.
    limactl shell --workdir / "$first" sudo swarmctl join-token -q "$2" |
        limactl shell --workdir / "$1" sudo sh -c 'umask 077; cat > /run/swarm-token'
    install "$1" SWARM_JOIN="$(address "$first")" SWARM_TOKEN_FILE=/run/swarm-token
    limactl shell --workdir / "$1" sudo rm /run/swarm-token
}

up() {
    archive=${SWARM_ARCHIVE:-}
    machine=$(uname -m | sed 's/arm64/aarch64/')
    if [ -z "$archive" ]; then
        for file in "$dist"/swarmd-*-"$machine".tar.gz; do
            [ ! -f "$file" ] || archive=$file
        done
    fi
    case $archive in
        '' | https://*) ;;
        *://*) die "SWARM_ARCHIVE=$archive is not valid: use an https URL" ;;
        *)
            for file in "$archive" "$archive.sha256"; do
                [ -f "$file" ] || die "$file: no such file"
            done
            ;;
    esac
    if [ -z "$archive" ]; then
        echo "No archive in $dist: building it once. Set SWARM_ARCHIVE to use a finished one."
        build "$first" "$machine"
        echo "Kept $archive for other machines. Remove it to build again."
    else
        create "$first" "$cpus" "$memory"
    fi
    install "$first" SWARM_INIT=1
    i=2
    while [ "$i" -le "${SWARM_MANAGERS:-1}" ]; do
        member "swarm-manager-$i" manager
        i=$((i + 1))
    done
    i=1
    while [ "$i" -le "${SWARM_WORKERS:-2}" ]; do
        member "swarm-worker-$i" worker
        i=$((i + 1))
    done
    limactl shell --workdir / "$first" sudo swarmctl node ls
    echo "Use the swarm: limactl shell $first sudo swarmctl service ls"
    echo "Reach it with a browser: $0 forward"
}

# Lima only forwards ports at which a process listens, and published ports are rules of the packet filter.
forward() {
    [ $# -gt 0 ] || set -- 8080 8000:80 8443:443
    ports=$*
    for port; do
        echo "$port" | grep -qxE '([0-9]+:)?[0-9]+' || die "$port is not valid: use PORT or LOCAL_PORT:PORT"
    done
    own=$(address "$first") || die "$first does not run: run \`$0 up\` first"
    set --
    for port in $ports; do
        set -- "$@" -L "localhost:${port%:*}:$own:${port#*:}"
        echo "Forwarding localhost:${port%:*} to port ${port#*:} of $first"
    done
    # With Lima's shared connection, the ports would stay open after this command.
    exec ssh -F "$(limactl list --format '{{.SSHConfigFile}}' "$first")" -S none -N \
        -o ExitOnForwardFailure=yes "$@" "lima-$first"
}

down() {
    limactl list --quiet | grep -E '^swarm-(builder|(manager|worker)-[0-9]+)$' | while read -r name; do
        limactl delete --force "$name" < /dev/null
    done
}

here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
dist=$target/dist
cpus=${SWARM_CPUS:-1}
memory=${SWARM_MEMORY:-1}
first=swarm-manager-1
case ${1:-} in
    up | down | forward | dist)
        command -v limactl > /dev/null || die "Lima is not installed: see https://lima-vm.io"
        "$@"
        ;;
    -h | --help) usage ;;
    *)
        usage >&2
        exit 2
        ;;
esac
