#!/bin/sh
# Installs, upgrades or removes swarm on this machine: Debian, Ubuntu, Fedora, Alpine and other
# distributions with systemd or OpenRC.
#
# The shell reads up to the closing brace before it runs anything, so an incomplete download does nothing.
{
set -eu

# `cargo xtask release` sets the URL of the release, and the public key that verifies it.
RELEASE_URL=''
RELEASE_KEY=''

usage() {
    cat << 'END'
Install, upgrade or remove swarm on this machine

Usage: install.sh [--uninstall [--force]]

Without options, the script installs swarm or upgrades it. Containers keep running during an upgrade.

Options:
  --uninstall  Leave the swarm and remove all that swarm has created on this machine, except volumes
  --force      Also remove a manager. The swarm can lose quorum

Environment variables:
  SWARM_ARCHIVE     Archive to install: a file or https URL [default: the files next to this script,
                    or else the release that this script belongs to]
  SWARM_SHA256      SHA-256 checksum of the archive [default: from the file SWARM_ARCHIVE.sha256].
                    SWARM_ARCHIVE is not checked against a signature
  SWARM_INIT        1 initializes a swarm if this node is not in one
  SWARM_JOIN        Address of the manager whose swarm this node joins if it is not in one
  SWARM_TOKEN_FILE  File with the join token. Remove it after the installation
  SWARM_ARGS        Arguments for `swarmctl init` or `join`, such as "--advertise-addr eth1"
  SWARM_DOCKER      1 adds the command `docker`, a link to swarmctl, if this machine has none
  SWARM_DOCTOR      0 skips the check of this machine after the installation
  SWARM_WAIT        Seconds to retry joining until the manager responds [default: 60]

Examples:
  ./install.sh
  SWARM_INIT=1 SWARM_ARGS="--advertise-addr 10.0.0.1" ./install.sh
  SWARM_JOIN=10.0.0.1 SWARM_TOKEN_FILE=/root/token ./install.sh
END
}

# Directory for files that describe the installation.
LIB=/usr/local/lib/swarmd
# Where Docker's clients look for their daemon.
DOCKER_SOCKET=/var/run/docker.sock

say() {
    echo "install.sh: $*" >&2
}

die() {
    say "$@"
    exit 1
}

has() {
    command -v "$1" > /dev/null 2>&1
}

# --- Archive ---

download() {
    case $1 in
        https://* | http://127.0.0.1[:/]*) ;;
        *) die "$1: downloads need an https URL" ;;
    esac
    if has curl; then
        curl --fail --location --proto-redir =https --silent --show-error --output "$2" "$1"
    elif has wget; then
        wget -q -O "$2" "$1"
    else
        die "downloading needs curl or wget: install one of them"
    fi || die "failed to download $1"
}

# Downloads the archive for this machine from the release. Sets `archive` and its signed checksum.
download_release() {
    has openssl || die "verifying the release needs openssl: install it"
    download "$RELEASE_URL/SHA256SUMS" "$work/sums"
    download "$RELEASE_URL/SHA256SUMS.sig" "$work/signature"
    echo "$RELEASE_KEY" > "$work/key"
    openssl dgst -sha256 -verify "$work/key" -signature "$work/signature" "$work/sums" > /dev/null 2>&1 ||
        die "$RELEASE_URL/SHA256SUMS is not signed with the key of this script: nothing was installed"
    line=$(grep -- " swarmd-.*-$(uname -m)\.tar\.gz\$" "$work/sums") ||
        die "$RELEASE_URL has no archive for this machine ($(uname -m))"
    say "downloading $RELEASE_URL/${line##* }"
    archive=$work/${line##* }
    download "$RELEASE_URL/${line##* }" "$archive"
    SWARM_SHA256=${SWARM_SHA256:-${line%% *}}
}

# Verifies and unpacks the archive. Sets `source` to the directory with the files.
unpack() {
    archive=${SWARM_ARCHIVE:-}
    if [ -z "$archive" ]; then
        source=$(cd "$(dirname "$0")" && pwd)/root
        # A script from a pipe has no directory: $0 is then the name of the shell.
        if [ -d "$source/usr" ] && cmp -s "$0" "$source/../install.sh"; then
            return
        fi
        [ -n "$RELEASE_URL" ] || die "no files next to this script: set SWARM_ARCHIVE to an archive of swarm"
        download_release
    fi
    case $archive in
        *://*)
            download "$archive" "$work/archive.tar.gz"
            if [ -z "${SWARM_SHA256:-}" ]; then
                download "$archive.sha256" "$work/archive.tar.gz.sha256"
            fi
            archive=$work/archive.tar.gz
            ;;
    esac
    [ -r "$archive" ] || die "SWARM_ARCHIVE=$archive: no such file"
    expected=${SWARM_SHA256:-}
    if [ -z "$expected" ]; then
        [ -r "$archive.sha256" ] || die "no checksum: set SWARM_SHA256 or provide $archive.sha256"
        # Fails without a line break at the end of the file.
        read -r expected _ < "$archive.sha256" || true
    fi
    actual=$(sha256sum "$archive")
    actual=${actual%% *}
    [ "$actual" = "$expected" ] ||
        die "checksum of $archive is $actual, expected $expected: download the archive again"
    tar -xzf "$archive" -C "$work"
    source=$(echo "$work"/*/root)
    [ -d "$source/usr" ] || die "$archive is not an archive of swarm"
}

# --- Service ---

# Sets `init` to systemd or openrc, and `booted` to 1 if it manages this system. It does not while
# an image is built in a chroot.
detect_init() {
    booted=0
    if [ -d /run/systemd/system ]; then
        init=systemd booted=1
    elif has rc-service && [ -e /run/openrc/softlevel ]; then
        init=openrc booted=1
    elif has systemctl; then
        init=systemd
    elif has rc-update; then
        init=openrc
    else
        die "this system has neither systemd nor OpenRC: start $bin/swarmd with your service manager"
    fi
}

enable_service() {
    case $init in
        systemd) systemctl --quiet enable swarmd.service ;;
        openrc) rc-update --quiet add swarmd default ;;
    esac
}

# Replaces a running daemon. Containers keep running.
restart_service() {
    case $init in
        systemd)
            systemctl daemon-reload
            systemctl restart swarmd.service
            ;;
        openrc) rc-service --quiet swarmd restart ;;
    esac
}

# Does nothing if an interrupted installation or removal has left no service.
remove_service() {
    case $init in
        systemd)
            [ -e /etc/systemd/system/swarmd.service ] || return 0
            [ "$booted" = 0 ] || systemctl stop swarmd.service swarmd-containers.service
            systemctl --quiet disable swarmd.service
            ;;
        openrc)
            [ -e /etc/init.d/swarmd ] || return 0
            [ "$booted" = 0 ] || rc-service --quiet swarmd stop
            [ ! -e /etc/runlevels/default/swarmd ] || rc-update --quiet delete swarmd default
            ;;
    esac
}

log_command() {
    case $init in
        systemd) echo "journalctl -u swarmd" ;;
        openrc) echo "tail /var/log/swarmd.log" ;;
    esac
}

# Prints the value of an option of the daemon, or else the default. Reads the options like systemd: the
# last assignment counts, its value can have quotes and several lines, and drop-ins can change it.
daemon_option() {
    files=/etc/default/swarmd
    unit=$(systemctl show swarmd.service 2> /dev/null) || unit=
    case $unit in
        *LoadState=loaded*) files=$(echo "$unit" | sed -n 's/^EnvironmentFiles=\(.*\) (.*/\1/p') ;;
    esac
    value=$(
        {
            {
                echo "$unit" | sed -n 's/^Environment=//p' | xargs printf '%s\n'
                for file in $files; do
                    cat "$file" && echo
                done
            } | awk '
                !/^[ \t]*[#;]/ { text = text $0 "\n" }
                END {
                    gsub(/\r/, "\n", text)
                    gsub(/\\\n/, "", text)
                    value = "\"([^\"\\\\]|\\\\.)*(\"|$)|\047[^\047]*(\047|$)|[^\"\047 \t\n][^\n]*"
                    while (match(text, "[^\n=]+=[ \t]*(" value ")?")) {
                        line = substr(text, RSTART, RLENGTH)
                        text = substr(text, RSTART + RLENGTH)
                        if (sub(/^[ \t]*SWARMD_OPTIONS[ \t]*=[ \t]*/, "", line)) options = line
                    }
                    quote = substr(options, 1, 1)
                    if (quote ~ /["\047]/) {
                        options = substr(options, 2)
                        sub(quote "$", "", options)
                    }
                    if (quote == "\"") gsub(/\\"/, "\"", options)
                    gsub(/\n/, " ", options)
                    print options
                }'
            echo "$unit" | sed -n 's/^ExecStart=.*argv\[\]=\(.*\) ; ignore_errors=.*/\1/p'
        } 2> /dev/null | xargs printf '%s\n' | sed -n "/^--$1\$/{n;p;};s/^--$1=//p" | tail -n 1
    )
    echo "${value:-$2}"
}

# Prints the state directory that a daemon.json selects.
data_root() {
    value=$(tr -d '\r\n' 2> /dev/null < "$1" | sed -n 's/.*"data-root"[[:space:]]*:[[:space:]]*"\([^"]*\)".*/\1/p')
    echo "${value:-/var/lib/swarmd}"
}

# Prints inactive, pending, active, locked or error.
node_state() {
    "$bin/swarmctl" -H "$socket" info --format '{{.Swarm.LocalNodeState}}' 2> /dev/null
}

# The time since the last boot. The clock can be set while machines start.
uptime_seconds() {
    cut -d . -f 1 /proc/uptime
}

wait_for_daemon() {
    seconds=30
    until node_state > /dev/null; do
        seconds=$((seconds - 1))
        [ "$seconds" -gt 0 ] || die "the daemon does not respond: run \`$(log_command)\`"
        sleep 1
    done
}

# --- Installation ---

# Copies a file. Replaces it atomically, because running programs and scripts keep their old file.
replace() {
    # The removal deletes the directories that the installation has created.
    directory=${2%/*}
    while [ -n "$directory" ] && [ ! -e "$directory" ]; do
        echo "$directory"
        directory=${directory%/*}
    done > "$work/directories"
    mkdir -p "${2%/*}"
    cat "$work/directories" >> "$LIB/directories"
    cp "$1" "$2.new"
    # `test -x` is wrong for files on a file system that is mounted with noexec.
    if [ -n "$(find "$1" -perm -100)" ]; then
        chmod 755 "$2.new"
    else
        chmod 644 "$2.new"
    fi
    mv -f "$2.new" "$2"
}

# Removes the directory of this script, and the others that `replace` has created.
remove_directories() {
    directories=$(cat "$LIB/directories" 2> /dev/null) || true
    rm -rf "$LIB"
    # Inner directories come first. A directory that has received other files since then stays.
    echo "$directories" | LC_ALL=C sort -ru | xargs rmdir 2> /dev/null || true
}

# Runs a program from its future place: the directory of the archive can be mounted with noexec.
check_program() {
    replace "$source$bin/swarmctl" "$LIB/swarmctl"
    result=0
    "$LIB/swarmctl" --version > "$work/version" 2>&1 || result=1
    rm -f "$LIB/swarmctl"
    # A first installation that is refused must leave nothing behind.
    [ -e "$LIB/files" ] || remove_directories
    [ "$result" = 0 ] ||
        die "these programs do not run on this machine ($(uname -m)): use the archive for its architecture"
}

# Whether Docker or a replacement is installed. Its clients alone do not count.
has_docker() {
    has dockerd || [ -e /snap/docker ] || [ -e "$DOCKER_SOCKET" ] || [ -L "$DOCKER_SOCKET" ]
}

# Installs changed files. The file `incomplete` exists from the first change until the daemon runs the
# new version.
copy_files() {
    (cd "$source" && find . -type f | sed 's/^\.//' | LC_ALL=C sort) > "$work/all"
    : > "$work/files"
    while read -r file; do
        case $init:$file in
            openrc:/etc/systemd/* | systemd:/etc/init.d/* | systemd:/etc/logrotate.d/*) continue ;;
        esac
        echo "$file" >> "$work/files"
    done < "$work/all"
    # Lists the files of both versions until the end, so that an interruption leaves no unknown files.
    cp "$work/files" "$work/all"
    [ ! -e "$LIB/files" ] || cat "$LIB/files" >> "$work/all"
    replace "$work/all" "$LIB/files"
    replace "$source/../install.sh" "$LIB/install.sh"
    while read -r file; do
        case $file in
            # The administrator's options.
            /etc/default/*)
                [ ! -e "$file" ] || continue
                if ! has_docker; then
                    : > "$LIB/incomplete"
                    sed "s|^SWARMD_OPTIONS=\"|&--docker-socket $DOCKER_SOCKET|" "$source$file" > "$work/options"
                    replace "$work/options" "$file"
                    continue
                fi
                ;;
        esac
        if ! cmp -s "$source$file" "$file"; then
            : > "$LIB/incomplete"
            replace "$source$file" "$file"
        fi
    done < "$work/files"
    # Files of the previous version that the new one does not have.
    while read -r file; do
        grep -qxF -- "$file" "$work/files" || rm -f -- "$file"
    done < "$LIB/files"
    replace "$work/files" "$LIB/files"
    if has restorecon; then
        restorecon -RF "$bin" "$LIB" || say "failed to set the SELinux labels of $bin"
    fi
}

has_docker_link() {
    [ "$(readlink "$bin/docker")" = swarmctl ]
}

# Under this name, swarmctl takes Docker's command lines. The link would hide a client that is installed
# later, so it needs a request.
link_docker() {
    if has_docker_link; then
        return
    elif has docker || [ -e "$bin/docker" ] || [ -L "$bin/docker" ]; then
        [ "${SWARM_DOCKER:-}" != 1 ] || say "kept the existing command \`docker\`"
    elif [ "${SWARM_DOCKER:-}" = 1 ]; then
        ln -s swarmctl "$bin/docker"
    else
        say "for scripts that call \`docker\`, run \`ln -s swarmctl $bin/docker\`, or install with SWARM_DOCKER=1"
    fi
}

# On Red Hat's distributions, sudo does not search /usr/local/bin.
link_for_sudo() {
    has sudo || return 0
    for name in swarmctl docker; do
        [ "$name" != docker ] || has_docker_link || continue
        if ! sudo -n sh -c "command -v $name" > /dev/null 2>&1 && [ ! -e "/usr/bin/$name" ]; then
            ln -s "$bin/$name" /usr/bin || say "sudo does not find $name: run \`sudo $bin/$name\`"
        fi
    done
}

# Applies the settings that the system otherwise applies at its next boot.
apply_settings() {
    sed '/^#/d' /etc/modules-load.d/swarmd.conf | while read -r module; do
        # Missing modules are reported with their consequences.
        modprobe -q "$module" 2> /dev/null || true
    done
    sysctl -q -p /etc/sysctl.d/60-swarmd.conf || say "warning: failed to change kernel parameters"
    if has apparmor_parser && [ -d /sys/kernel/security/apparmor ]; then
        apparmor_parser --replace /etc/apparmor.d/swarmd-container ||
            say "warning: failed to load the AppArmor profile of containers"
    fi
}

# Reports problems of this machine, such as missing kernel features and ports in use.
check_machine() {
    "$bin/swarmctl" -H "$socket" doctor >&2 || say "solve these problems first, or continue with limits"
    firewall_hint >&2
}

# The daemon admits the traffic of its containers itself, but opens no port of this machine.
firewall_hint() {
    if firewall-cmd --state > /dev/null 2>&1; then
        say "firewalld is active: open the ports between nodes, and 80 and 443 for routes"
        cat << 'END'
    nodes=192.0.2.0/24    # replace it with the network of your nodes
    for port in 2377/tcp 7946/tcp 7946/udp 4789/udp 51820/udp; do
        sudo firewall-cmd --permanent --add-rich-rule \
            "rule family=ipv4 source address=$nodes port port=${port%/*} protocol=${port#*/} accept"
    done
    sudo firewall-cmd --permanent --add-port 80/tcp --add-port 443/tcp
    sudo firewall-cmd --reload
END
    elif LC_ALL=C ufw status 2> /dev/null | grep -q 'Status: active'; then
        say "ufw is active: open the ports between nodes, and 80 and 443 for routes"
        cat << 'END'
    nodes=192.0.2.0/24    # replace it with the network of your nodes
    sudo ufw allow proto tcp from $nodes to any port 2377,7946
    sudo ufw allow proto udp from $nodes to any port 7946,4789,51820
    sudo ufw allow 80,443/tcp
END
    fi
}

# Initializes or joins a swarm, as the environment requests.
enter_swarm() {
    [ -n "${SWARM_INIT:-}${SWARM_JOIN:-}" ] || return 0
    state=$(node_state)
    [ "$state" != error ] ||
        die "this node is in a swarm, but does not work: \`swarmctl doctor\` shows the reason"
    if [ "$state" != inactive ]; then
        say "this node is already in a swarm (state: $state)"
        return
    fi
    # shellcheck disable=SC2086 # SWARM_ARGS contains several arguments
    if [ -n "${SWARM_INIT:-}" ]; then
        # The output contains a join token, which does not belong into logs of installations.
        "$bin/swarmctl" -H "$socket" init ${SWARM_ARGS:-} > /dev/null
        say "initialized a swarm: \`swarmctl join-token worker\` shows how to add machines"
        case ${SWARM_ARGS:-} in
            *--autolock*)
                say "store the key that \`swarmctl unlock-key\` shows: managers need it after each restart"
                ;;
        esac
        return
    fi
    end=$(($(uptime_seconds) + ${SWARM_WAIT:-60}))
    while [ "$state" != active ]; do
        # A slow node is pending and continues to join after the command has failed.
        # shellcheck disable=SC2086
        if [ "$state" = inactive ] &&
            error=$("$bin/swarmctl" -H "$socket" join --token-file "$SWARM_TOKEN_FILE" ${SWARM_ARGS:-} \
                "$SWARM_JOIN" 2>&1); then
            break
        fi
        [ "$(uptime_seconds)" -lt "$end" ] || die "failed to join $SWARM_JOIN: ${error#error: }"
        sleep 2
        state=$(node_state) || state=
    done
    say "joined the swarm of $SWARM_JOIN"
}

check_request() {
    case ${SWARM_INIT:-} in
        0 | false | no) SWARM_INIT= ;;
    esac
    [ -z "${SWARM_INIT:-}" ] || [ -z "${SWARM_JOIN:-}" ] || die "set SWARM_INIT or SWARM_JOIN, not both"
    if [ -n "${SWARM_JOIN:-}" ]; then
        [ -r "${SWARM_TOKEN_FILE:-}" ] ||
            die "SWARM_JOIN needs SWARM_TOKEN_FILE, a file with the output of \`swarmctl join-token -q worker\`"
        [ -z "$(find -L "$SWARM_TOKEN_FILE" -perm -004)" ] ||
            die "all users can read the join token: run \`chmod 600 $SWARM_TOKEN_FILE\`"
    fi
    [ ! -e /usr/bin/swarmd ] || die "swarm is installed as a package: upgrade or remove it with apt or dnf"
}

install() {
    check_request
    unpack
    check_program
    copy_files
    link_docker
    link_for_sudo
    enable_service
    version="swarm $(cut -d ' ' -f 2 "$work/version")"
    if [ "$booted" = 0 ]; then
        rm -f "$LIB/incomplete"
        say "installed $version; the daemon starts when the system boots"
        return
    fi
    apply_settings
    if [ -e "$LIB/incomplete" ] || ! node_state > /dev/null; then
        restart_service
        wait_for_daemon
        rm -f "$LIB/incomplete"
        say "installed $version and started the daemon"
    else
        say "$version is already installed and running"
    fi
    [ "${SWARM_DOCTOR:-}" = 0 ] || check_machine
    enter_swarm
}

# --- Removal ---

uninstall() {
    [ -r "$LIB/files" ] || die "swarm is not installed by this script"
    if [ "$booted" = 1 ]; then
        state=$(node_state) || state=
        case $state in
            '')
                [ -n "${1:-}" ] || [ ! -e "$state_dir/raft" ] ||
                    die "this node is a manager whose daemon does not respond: start it, or use --force"
                [ ! -e "$state_dir/swarm.json" ] ||
                    say "the daemon does not respond: the swarm keeps this node as down"
                ;;
            inactive) ;;
            *)
                "$bin/swarmctl" -H "$socket" leave ${1:+"$1"} ||
                    die "this node is still in its swarm, and nothing was removed"
                ;;
        esac
    fi
    remove_service
    [ ! -e "$LIB/cleanup" ] || "$LIB/cleanup" "$state_dir"
    # A daemon that was killed leaves this socket. The list contains that of a running Docker.
    if [ -S "$docker_socket" ] && [ ! -L "$docker_socket" ] &&
        ! grep -q "/${docker_socket##*/}\$" /proc/net/unix; then
        rm -f "$docker_socket"
    fi
    # First the content, because the directory can be a link or a mount point.
    for path in /var/lib/swarmd/*; do
        if [ "${path##*/}" = volumes ] && find "$path/" -path '*/data/*' | grep -q .; then
            say "kept the volumes and their trash: if you do not need them, remove $path"
        else
            rm -rf "$path"
        fi
    done
    rm -rf /var/lib/swarmd-upgrade /run/swarm /var/log/swarmd.log*
    [ -e /var/lib/swarmd/volumes ] || rm -rf /var/lib/swarmd 2> /dev/null ||
        say "/var/lib/swarmd is empty, but still mounted"
    # It can contain other files.
    [ "$state_dir" = /var/lib/swarmd ] ||
        say "kept $state_dir, which contains images and volumes: remove it if you do not need them"
    if has_docker_link; then
        rm -f "$bin/docker"
    fi
    for name in swarmctl docker; do
        [ "$(readlink "/usr/bin/$name")" != "$bin/$name" ] || rm -f "/usr/bin/$name"
    done
    while read -r file; do
        rm -f -- "$file" "$file.new"
    done < "$LIB/files"
    remove_directories
    if [ "$booted:$init" = 1:systemd ]; then
        systemctl daemon-reload
    fi
    say "removed swarm"
}

main() {
    force=
    remove=0
    for option in "$@"; do
        case $option in
            --uninstall) remove=1 ;;
            --force) force=--force ;;
            -h | --help)
                usage
                return
                ;;
            *) die "unknown option $option: see --help" ;;
        esac
    done
    [ "$(id -u)" = 0 ] || die "must run as root: use sudo or doas"
    umask 022
    bin=/usr/local/bin
    socket=unix://$(daemon_option socket /run/swarm/swarmd.sock)
    docker_socket=$(daemon_option docker-socket '')
    state_dir=$(daemon_option state-dir "$(data_root "$(daemon_option config-file /etc/swarmd/daemon.json)")")
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    # Otherwise, some shells do not run the line above.
    trap 'exit 1' HUP INT TERM
    detect_init
    if [ "$remove" = 1 ]; then
        uninstall "$force"
    else
        install
    fi
}

main "$@"
}
