#!/bin/sh
# Installs a release for `swarmctl upgrade`, and returns to the current version unless the client
# confirms the new one in time. The daemon runs this script; it is not meant for users.
#
# A copy of it, the guard, does the work outside of the daemon. It keeps its phase in a file, and each
# step can be repeated, so it continues after a loss of power:
#
#   saving --> installing --> waiting --> done
#     |            |             |
#     |            +-------------+------> returning --> returned
#     +--> returned                           +-------> failed
#
# A bundle is a directory from which a version can be installed. There are three: `new`, `saved` with the
# version that is being replaced, and `previous` for a rollback.
set -eu
umask 022
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

DIR=/var/lib/swarmd-upgrade
# On a tmpfs, and only until the guard has read it.
KEY_FILE=/run/swarm/upgrade.key
# Time limits for the installation of the new version, and for that of the saved one.
INSTALL_SECONDS_MIN=120
RETURN_SECONDS=600

if [ -e /usr/local/lib/swarmd/files ]; then
    installation=archive prefix=/usr/local
elif dpkg --listfiles swarmd > /dev/null 2>&1; then
    installation=deb prefix=/usr
else
    installation=rpm prefix=/usr
fi

say() {
    echo "$(date -u +%H:%M:%S) $*"
}

# --- Bundles ---

# Writes the files of the installation in the directory $1 to $2, as an unpacked archive. The skeleton is
# that archive without its programs.
unpack() {
    mkdir -p "$2"
    tar -xzf "$1/lib/swarmd/skeleton.tar.gz" -C "$2" --strip-components=1
    mkdir -p "$2/root/usr/local/bin"
    cp "$1/lib/swarmd/skeleton.tar.gz" "$2/root/usr/local/lib/swarmd"
    for program in swarmd swarmctl swarm-shim swarm-datapath swarm-proxy; do
        cp "$1/bin/$program" "$2/root/usr/local/bin"
    done
}

# Builds the installed package again, so that the records of dpkg are right after a return.
save_deb() {
    root=saved/package
    mkdir -p $root/DEBIAN
    dpkg --status swarmd | sed '/^Status:/d; /^Config-Version:/d; /^Conffiles:/d; /^ \//d' > $root/DEBIAN/control
    for name in preinst postinst prerm postrm conffiles md5sums; do
        dpkg-query --control-show swarmd $name > $root/DEBIAN/$name
    done
    chmod 755 $root/DEBIAN/pre* $root/DEBIAN/post*
    dpkg --listfiles swarmd | while read -r file; do
        [ -f "$file" ] || continue
        # In coreutils 9.1, `cp --parents --preserve` fails for absolute paths.
        mkdir -p "$root${file%/*}"
        cp --preserve=mode "$file" "$root$file"
    done
    # The package needs its original settings. dpkg would take those of the administrator for
    # unchanged, and replace them in the next upgrade.
    sed 's|^|skeleton/root|' $root/DEBIAN/conffiles |
        tar -xzf /usr/lib/swarmd/skeleton.tar.gz -C $root --strip-components=2 --files-from -
    dpkg-deb -Znone --build $root saved/package.deb
    rm -r $root
}

# rpm cannot build a package from an installed one. So this saves its files without the settings, and its
# record in the format of `rpmdb --exportdb`.
save_rpm() {
    rpm --query --list swarmd | while read -r file; do
        [ ! -f "$file" ] || [ "${file#/etc/}" != "$file" ] || echo "${file#/}"
    done > saved/files
    tar -cf saved/files.tar -C / --files-from "$DIR/saved/files"
    # Only the export of all records has the states of the files, without which a removal leaves them.
    rpmdb --exportdb > saved/records
    digest=$(rpm --query --queryformat '%{SHA256HEADER}' swarmd)
    position=$(LC_ALL=C grep -abo -m 1 -F "$digest" saved/records)
    end=0
    while [ "$end" -le "${position%%:*}" ]; do
        start=$end
        # A record has 8 bytes of magic, the number of its entries and the size of their data, and then both.
        entries=$(read_number saved/records $((start + 8)))
        end=$((start + 16 + entries * 16 + $(read_number saved/records $((start + 12)))))
    done
    head -c "$end" saved/records | tail -c $((end - start)) > saved/record
    rm saved/records
}

# Prints the number of 32 bits at the offset $2 of the file $1.
read_number() {
    od --address-radix=n --format=u4 --endian=big --skip-bytes="$2" --read-bytes=4 "$1"
}

restore_rpm() {
    rpm --query --list swarmd | grep '^/usr/' | while read -r file; do
        [ ! -f "$file" ] || grep -qxF -- "${file#/}" "$1/files" || rm -f -- "$file"
    done
    tar -xf "$1/files.tar" -C /
    if command -v restorecon > /dev/null; then
        sed 's|^|/|' "$1/files" | restorecon -f -
    fi
    # After an interruption, the record can already be gone.
    rpm --erase --justdb --noscripts --nodeps --allmatches swarmd || true
    rpmdb --importdb < "$1/record"
    systemctl daemon-reload
    systemctl restart swarmd.service
}

# Fills the bundles `saved` and `new`. Without an upload, the new version is the previous one.
prepare_bundles() {
    rm -rf saved new
    mkdir saved new
    case $installation in
        archive) unpack $prefix saved ;;
        deb) save_deb ;;
        rpm) save_rpm ;;
    esac
    $prefix/bin/swarmd --version | cut -d ' ' -f 2 > saved/version
    if [ ! -e upload ]; then
        cp -al previous/. new
    elif [ $installation = archive ]; then
        tar -xzf upload -C new --strip-components=1
    else
        ln upload "new/package.$installation"
    fi
}

install_bundle() {
    if [ -e "$1/install.sh" ]; then
        SWARM_DOCTOR=0 sh "$1/install.sh"
    elif [ -e "$1/package.deb" ]; then
        dpkg --install --force-confold "$1/package.deb"
    elif [ -e "$1/package.rpm" ]; then
        rpm --upgrade --force "$1/package.rpm"
    else
        restore_rpm "$1"
    fi
}

# --- Guard ---

# Everything that a phase has written is on the disk before the next one begins.
enter() {
    say "$1"
    echo "$1" > phase.new
    sync -f . $prefix /etc 2> /dev/null || sync
    mv -f phase.new phase
    sync -f . 2> /dev/null || sync
}

# Unlocks a manager with autolock. A daemon that is not locked refuses the key.
unlock() {
    [ -z "$key" ] || echo "$key" | timeout 10 $prefix/bin/swarmctl -H "unix://$socket" unlock 2> /dev/null
}

# The link `verdict` can only be created once, so either the daemon or this function decides.
wait_for_verdict() {
    end=$(($(cut -d . -f 1 /proc/uptime) + seconds))
    while [ ! -L verdict ] && [ "$(cut -d . -f 1 /proc/uptime)" -lt "$end" ]; do
        unlock || true
        sleep 0.2
    done
    ln -s timeout verdict 2> /dev/null || true
    [ "$(readlink verdict)" = confirmed ]
}

# After a rollback there is no previous version, so that a repeated one does not go forward again.
keep_previous() {
    [ -d saved ] || return 0
    rm -rf previous
    if [ -e upload ]; then
        touch saved/version
        mv saved previous
    fi
}

# Each step is a process of its own, because `set -e` has no effect in the condition of an `if`.
guard() {
    { read -r version && read -r seconds && read -r socket; } < request
    key=$(cat $KEY_FILE 2> /dev/null) || key=
    rm -f $KEY_FILE
    # At a boot, OpenRC refuses to restart the service while it starts.
    while [ -e /run/openrc/starting/swarmd ]; do
        sleep 0.2
    done
    while true; do
        case $(cat phase) in
            saving)
                if sh guard prepare; then enter installing; else enter returned; fi
                ;;
            installing)
                limit=$((seconds > INSTALL_SECONDS_MIN ? seconds : INSTALL_SECONDS_MIN))
                if timeout $limit sh guard install new; then enter waiting; else enter returning; fi
                ;;
            waiting)
                if wait_for_verdict; then
                    keep_previous
                    enter "done"
                else
                    say "version $version was not confirmed within $seconds seconds"
                    enter returning
                fi
                ;;
            returning)
                # The output of the new daemon usually has the reason.
                journalctl -q -u swarmd -n 8 -o cat 2> /dev/null || tail -n 8 /var/log/swarmd.log 2> /dev/null || true
                if timeout $RETURN_SECONDS sh guard install saved; then enter returned; else enter failed; fi
                # A new daemon needs a moment before it takes the key.
                unlock || { sleep 3 && unlock; } || true
                ;;
            # The bundle `saved` stays for the administrator.
            failed) return ;;
            *)
                rm -rf new saved upload
                return
                ;;
        esac
    done
}

# Runs a command that outlives the daemon, without the variables of its service.
detach() {
    if [ -d /run/systemd/system ]; then
        systemd-run --quiet --no-block --collect --description "Maintenance of swarmd" "$@"
    else
        env -i PATH=$PATH setsid "$@" < /dev/null > /dev/null 2>&1 &
    fi
}

# Starts the guard if an upgrade is unfinished and has none.
resume() {
    if grep -qsx -e saving -e installing -e waiting -e returning $DIR/phase && flock -n $DIR/lock true; then
        detach /bin/sh $DIR/guard guard
    fi
}

# Takes the version, its checksum, the seconds until the return and the daemon's socket. The file is
# `incoming`; a rollback has no checksum and no file. The unlock key, if any, is on standard input.
start() {
    exec 9> lock
    # The guard of an installation that has just ended may still be removing its files.
    ! grep -qsx -e 'done' -e returned phase || flock 9
    flock -n 9 || { echo "another installation is running" >&2 && exit 1; }
    if [ -n "$2" ]; then
        if [ "$(sha256sum < incoming)" != "$2  -" ]; then
            rm incoming
            echo "the checksum of the received file is wrong" >&2
            exit 1
        fi
        mv -f incoming upload
    else
        rm -f upload
    fi
    rm -f verdict
    printf '%s\n' "$1" "$3" "$4" > request
    (umask 077 && mkdir -p "${KEY_FILE%/*}" && cat > $KEY_FILE)
    cp $prefix/lib/swarmd/upgrade guard
    enter saving > log
    exec 9>&-
    resume
}

command=${1:-}
[ $# = 0 ] || shift
case $command in
    installation)
        if [ $installation = deb ] && {
            dpkg --get-selections swarmd | grep -q hold || apt-cache madison swarmd 2> /dev/null | grep -q Packages
        }; then
            installation=apt
        fi
        echo $installation
        ;;
    unpack) unpack "$@" ;;
    resume) resume ;;
    # The pause lets the daemon send its response.
    reboot) detach /bin/sh -c "sleep 1; PATH=$PATH reboot" ;;
    start)
        cd $DIR
        start "$@"
        ;;
    prepare) prepare_bundles ;;
    install) install_bundle "$@" ;;
    guard)
        cd $DIR
        exec 9> lock
        flock -n 9 || exit 0
        # A daemon that inherited the lock would keep it forever.
        (
            exec 9>&- >> log 2>&1
            guard
        )
        ;;
    *)
        echo "this script is run by swarmd: use \`swarmctl upgrade\`" >&2
        exit 2
        ;;
esac
