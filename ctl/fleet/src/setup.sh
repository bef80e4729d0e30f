#!/bin/sh
# Installs a release on this machine. The arguments are its format, its checksum, and its URL. Without
# a URL, the file is on standard input. Exit code 3 means that the download has failed.
set -eu
dir=/var/lib/swarmd-upgrade
(umask 077 && mkdir -p $dir)
# Uploads whose connection was cut.
find $dir -maxdepth 1 -name "ssh.*" -mmin +60 -exec rm -rf {} +
work=$(mktemp -d $dir/ssh.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap "exit 1" HUP INT TERM PIPE
file=$work/swarmd.$1

if [ -z "$3" ]; then
    cat > "$file"
else
    curl -fsSL --connect-timeout 10 --speed-time 30 -o "$file" "$3" || wget -q -T 10 -O "$file" "$3" || exit 3
fi
if [ "$(sha256sum < "$file")" != "$2  -" ]; then
    echo "the checksum of the received file is wrong" >&2
    [ -z "$3" ] || exit 3
    exit 1
fi

exec 9> $dir/lock
# The guard of an upgrade that has just ended may still be removing its files.
! grep -qsx -e 'done' -e returned $dir/phase || flock 9
if ! flock -n 9; then
    echo "another installation is running: repeat the command when it has ended" >&2
    exit 1
fi
# An earlier `swarmctl upgrade` must neither continue nor be rolled back after this installation.
rm -rf $dir/phase $dir/previous
# The output goes to a file, so that the installation ends even if the connection does first.
result=0
(
    # The daemon must not inherit the lock.
    exec 9>&- > "$work/log" 2>&1 < /dev/null
    umask 022
    case $1 in
        archive) tar -xzf "$file" -C "$work" && SWARM_DOCTOR=0 sh "$work"/*/install.sh ;;
        deb) dpkg --install --force-confold "$file" ;;
        rpm) rpm --upgrade --force "$file" ;;
    esac
) || result=1
cat "$work/log" >&2
exit $result
