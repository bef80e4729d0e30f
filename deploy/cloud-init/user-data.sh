#!/bin/sh
# Prints user data for cloud-init, which installs swarm at the first boot of a machine.
set -eu

usage() {
    cat << 'END'
Print user data for cloud-init that installs swarm and forms a cluster

Usage: user-data.sh > user-data.yaml

Environment variables:
  SWARM_ARCHIVE     https URL of the archive of swarm (required)
  SWARM_SHA256      SHA-256 checksum of the archive [default: downloaded from SWARM_ARCHIVE.sha256]
  SWARM_INIT        1 initializes a swarm
  SWARM_JOIN        Address of the manager whose swarm the machine joins
  SWARM_TOKEN_FILE  Local file with the join token
  SWARM_ARGS        Arguments for `swarmctl init` or `join`, such as "--advertise-addr eth0"

The output contains the token. Clouds show user data to all programs on the machine, so create a token
with a limit: swarmctl token create --uses 1 --expires 1h
END
}

die() {
    echo "user-data.sh: $*" >&2
    exit 1
}

# A file in the format of cloud-config. It is compressed, because clouds limit user data to 16 KiB.
file() {
    printf '  - path: %s\n    permissions: "%s"\n    encoding: gz+b64\n    content: ' "$1" "$2"
    gzip -n9 | base64 | tr -d '\n'
    echo
}

# A line `export NAME='VALUE'`.
variable() {
    printf "export %s='%s'\n" "$1" "$(printf %s "$2" | sed "s/'/'\\\\''/g")"
}

case ${1:-} in
    '') ;;
    -h | --help)
        usage
        exit
        ;;
    *)
        usage >&2
        exit 2
        ;;
esac
case ${SWARM_ARCHIVE:-} in
    https://*) ;;
    *) die "SWARM_ARCHIVE=${SWARM_ARCHIVE:-} is not valid: use the https URL of an archive of swarm" ;;
esac
case ${SWARM_INIT:-} in
    '' | 0 | false | no) ;;
    *) [ -z "${SWARM_JOIN:-}" ] || die "set SWARM_INIT or SWARM_JOIN, not both" ;;
esac
if [ -n "${SWARM_JOIN:-}" ] && [ ! -r "${SWARM_TOKEN_FILE:-}" ]; then
    die "SWARM_JOIN needs SWARM_TOKEN_FILE, a file with a join token"
fi

directory=/var/lib/swarm-install
echo "#cloud-config"
echo "write_files:"
file "$directory/install.sh" 0700 < "$(dirname "$0")/../install.sh"
{
    for name in SWARM_ARCHIVE SWARM_SHA256 SWARM_INIT SWARM_JOIN SWARM_ARGS; do
        eval "value=\${$name:-}"
        [ -z "$value" ] || variable "$name" "$value"
    done
    [ -z "${SWARM_JOIN:-}" ] || variable SWARM_TOKEN_FILE "$directory/token"
    # Machines of a cluster start in any order.
    variable SWARM_WAIT 600
} | file "$directory/environment" 0600
if [ -n "${SWARM_JOIN:-}" ]; then
    file "$directory/token" 0600 < "$SWARM_TOKEN_FILE"
fi
cat << END
runcmd:
  - [sh, -c, ". $directory/environment; sh $directory/install.sh; code=\$?; rm -rf $directory; exit \$code"]
END
