# Installs, upgrades and removes swarm in a minimal Debian system with OpenRC. /mnt contains the
# archive, the packages, a later release, an earlier version of the RPM package, and the program `web`.

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Everything that an installation can leave behind, except directories.
state() {
    find /etc /usr /var /run -not -type d -not -path '/run/openrc/*' -not -path '/etc/runlevels/*' \
        -not -path '/var/lib/dpkg/*' -not -path '/var/log/dpkg.log' | sort
    ls /sys/class/net
}

wait_for_daemon() {
    timeout 60 sh -c 'until swarmctl info > /dev/null; do sleep 0.1; done'
}

# `swarmctl upgrade` installs the later release and returns from it, and keeps containers and options.
upgrade_and_roll_back() {
    container=$(pgrep -x web)
    version=$(swarmd --version)
    options=$(cat /etc/default/swarmd)
    swarmctl upgrade --release /mnt/later || fail "$(cat /var/lib/swarmd-upgrade/log)"
    swarmctl node ls | grep +00000000
    swarmctl upgrade --rollback || fail "$(cat /var/lib/swarmd-upgrade/log)"
    [ "$(swarmd --version)" = "$version" ] || fail "the rollback kept the later version"
    [ "$(pgrep -x web)" = "$container" ] || fail "the upgrade restarted a container"
    [ "$(cat /etc/default/swarmd)" = "$options" ] || fail "the upgrade changed the options"
}

# Pretends that systemd runs, with a systemctl that only knows the daemon.
imitate_systemd() {
    mkdir -p /run/fake /run/systemd/system
    echo '#!/bin/sh' > /run/fake/systemctl
    cat >> /run/fake/systemctl << 'END'
case $1 in
    restart | stop) while pkill -x swarmd; do sleep 0.1; done ;;
esac
case $* in
    restart*) setsid -f swarmd < /dev/null > /run/fake/log 2>&1 ;;
    *--collect*) shift 5 && setsid -f "$@" < /dev/null > /dev/null 2>&1 ;;
    *' enable '*) touch /run/fake/enabled ;;
    *' disable '*) rm /run/fake/enabled ;;
    *is-enabled*) test -e /run/fake/enabled ;;
    *is-active*) pgrep -x swarmd ;;
esac
END
    chmod 755 /run/fake/systemctl
    # The scripts of an RPM package do not search /usr/local/bin.
    ln -s /run/fake/systemctl /usr/bin/systemctl
    for name in systemd-run deb-systemd-invoke; do
        ln -s /run/fake/systemctl /usr/local/bin/$name
    done
}

end_imitation() {
    rm -r /run/fake /run/systemd /usr/bin/systemctl /usr/local/bin/systemd-run /usr/local/bin/deb-systemd-invoke
}

start_service() {
    wait_for_daemon
    swarmctl init --advertise-addr 10.9.0.1
    tar -C /mnt -c web | swarmctl image import --change 'ENTRYPOINT ["/web"]' - web:1
    swarmctl service create --quiet --name web web:1
}

# As on Red Hat's distributions.
echo 'Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin' > /etc/sudoers.d/path
echo '127.0.0.1 machine' >> /etc/hosts
state > /tmp/before
archive=$(ls /mnt/swarmd-*-"$(uname -m)".tar.gz)

# Invalid requests change nothing.
mkdir /tmp/installer
tar -xzf "$archive" -C /tmp/installer --strip-components=1 --wildcards '*/install.sh'
installer=/tmp/installer/install.sh
if SWARM_ARCHIVE=$archive SWARM_SHA256=0 sh "$installer"; then
    fail "a wrong checksum was accepted"
fi
echo token > /tmp/token
if SWARM_ARCHIVE=$archive SWARM_JOIN=10.9.0.2 SWARM_TOKEN_FILE=/tmp/token sh "$installer"; then
    fail "a token that all users can read was accepted"
fi
mkdir -p /tmp/foreign/swarm/root/usr/local/bin
printf '\177ELF(' > /tmp/foreign/swarm/root/usr/local/bin/swarmctl
tar -C /tmp/foreign -czf /tmp/foreign.tar.gz swarm
sha256sum /tmp/foreign.tar.gz > /tmp/foreign.tar.gz.sha256
if SWARM_ARCHIVE=/tmp/foreign.tar.gz sh "$installer" 2> /tmp/output; then
    fail "programs for another machine were installed"
fi
grep 'use the archive for its architecture' /tmp/output || fail "$(cat /tmp/output)"
if setpriv --reuid 65534 sh "$installer" 2> /tmp/output; then
    fail "it does not need root"
fi
grep 'must run as root' /tmp/output || fail "$(cat /tmp/output)"
state | diff /tmp/before -

export SWARM_ARCHIVE="$archive" SWARM_ARGS="--advertise-addr 10.9.0.1"
# Some programs create this file without a line break.
sum=$(cut -d ' ' -f 1 "$archive.sha256")
printf %s "$sum" > "$archive.sha256"

# Kills the script before it replaces or removes `swarmctl`.
mkdir /run/interrupt
for program in mv rm; do
    # shellcheck disable=SC2016 # expanded by the program
    printf '%s\n' '#!/bin/sh' 'case "$*" in *bin/swarmctl*) kill -9 $PPID ;; esac' \
        "exec /bin/$program \"\$@\"" > "/run/interrupt/$program"
    chmod 755 "/run/interrupt/$program"
done

# An interrupted installation and an interrupted removal can be completed.
if PATH=/run/interrupt:$PATH sh "$installer"; then
    fail "the installation was not interrupted"
fi
for path in /run/interrupt:$PATH $PATH; do
    PATH=$path sh /usr/local/lib/swarmd/install.sh --uninstall || [ "$path" != "$PATH" ]
done
rm -r /run/interrupt
state | diff /tmp/before -

# An image for other machines, on which the daemon starts with the system.
mv /run/openrc/softlevel /run/softlevel
sh "$installer"
[ ! -e /usr/local/lib/swarmd/incomplete ] || fail "the installation is reported as interrupted"
mv /run/softlevel /run/openrc/softlevel
SWARM_INIT=0 sh "$installer"
[ ! -e /var/lib/swarmd/swarm.json ] || fail "SWARM_INIT=0 initialized a swarm"

# Each attempt to join takes at least 4 s, because the daemon tries three times.
(umask 077 && echo SWMTKN-1-49nj1cmql0jkz5s954yi3oex3nedyz0fb0xx14ie39trti4wxv-8vxv8rssmk743ojnwacrr2e7c > /run/token && ln -s /run/token /tmp/link)
if SWARM_JOIN=10.9.0.1:9 SWARM_TOKEN_FILE=/tmp/link SWARM_WAIT=5 sh "$installer" 2> /tmp/output; then
    fail "the node joined a missing manager"
fi
grep 'check its address and firewall' /tmp/output || fail "$(cat /tmp/output)"
attempts=$(grep -c 'failed to join, retrying' /var/log/swarmd.log)
[ "$attempts" -le 4 ] || fail "SWARM_WAIT is ignored: $attempts attempts"
rm /run/token
SWARM_INIT=1 sh "$installer" > /tmp/output 2>&1 || fail "$(cat /tmp/output)"
cat /tmp/output
if grep SWMTKN /tmp/output; then
    fail "the output contains a join token"
fi
swarmctl node ls --format '{{.Hostname}} {{.ManagerStatus}}' | grep -x 'machine Leader'
[ -S /var/run/docker.sock ] || fail "a machine without Docker has no socket for its clients"
grep SWARM_DOCKER=1 /tmp/output || fail "the command docker was not offered"
[ ! -L /usr/local/bin/docker ] || fail "the command docker was added without a request"
[ -e /etc/needrestart/conf.d/swarmd.conf ] || fail "needrestart is not configured"
sudo swarmctl node ls
SWARM_DOCKER=1 sh "$installer"
sudo docker --version
DOCKER_HOST=unix:///var/run/docker.sock docker node ls
# The input stays open, as that of ssh does, until the daemon has answered.
mkfifo /tmp/request
{ printf 'GET /_ping HTTP/1.0\r\n\r\n' >&0 && docker system dial-stdio; } <> /tmp/request | grep '200 OK'

# An upgrade replaces the daemon. Its containers keep running.
tar -C /mnt -c web | swarmctl image import --change 'ENTRYPOINT ["/web"]' - web:1
swarmctl service create --quiet --name web web:1
_CLAP_COMPLETE_INDEX=3 COMPLETE=bash swarmctl -- swarmctl service ps '' | grep -x web
container=$(pgrep -x web)
daemon=$(pgrep -x swarmd)
SWARM_INIT=1 sh "$installer"
[ "$(pgrep -x swarmd)" = "$daemon" ] || fail "the same version was installed again"
echo "# of an earlier version" >> /etc/sysctl.d/60-swarmd.conf
echo 'SWARMD_OPTIONS="--engine-label disk=ssd --socket /run/swarm/other.sock"' > /etc/default/swarmd
SWARM_INIT=1 sh "$installer"
export SWARM_HOST=unix:///run/swarm/other.sock
[ "$(pgrep -x swarmd)" != "$daemon" ] || fail "the upgrade did not restart the daemon"
[ "$(pgrep -x web)" = "$container" ] || fail "the upgrade restarted a container"
grep -q disk=ssd /etc/default/swarmd || fail "the upgrade changed the options"

upgrade_and_roll_back

# An interrupted upgrade is completed.
daemon=$(pgrep -x swarmd)
touch /usr/local/lib/swarmd/incomplete
sh "$installer"
[ "$(pgrep -x swarmd)" != "$daemon" ] || fail "an interrupted upgrade was not completed"

# The installed script replaces itself with a longer version.
sed -i '/^ *#/d' /usr/local/lib/swarmd/install.sh
sh /usr/local/lib/swarmd/install.sh 2> /tmp/output
[ "$(grep -c 'already installed' /tmp/output)" = 1 ] || fail "$(cat /tmp/output)"

# A package cannot be installed next to it.
if dpkg --install /mnt/swarmd_*.deb; then
    fail "the package was installed next to the files of the script"
fi

# The last manager is only removed with --force, also while its daemon does not run.
if sh /usr/local/lib/swarmd/install.sh --uninstall; then
    fail "the last manager was removed"
fi
swarmctl node ls
rc-service swarmd stop
if sh /usr/local/lib/swarmd/install.sh --uninstall; then
    fail "the last manager was removed while its daemon was stopped"
fi
rc-service swarmd start
until swarmctl node ls; do
    sleep 0.1
done
sh /usr/local/lib/swarmd/install.sh --uninstall --force
if pgrep 'swarm|web'; then
    fail "processes were left"
fi
state | diff /tmp/before -

# The package installs the same programs for systemd, which does not run here.
dpkg --install /mnt/swarmd_*.deb
swarmctl --version
[ -e /etc/needrestart/conf.d/swarmd.conf ] || fail "needrestart is not configured"
[ -L /etc/systemd/system/multi-user.target.wants/swarmd.service ] || fail "the service is not enabled"
if sh "$installer"; then
    fail "the script replaced the files of a package"
fi
# A failed removal leaves the package installed, so the daemon starts again.
mkdir -p /run/fake /run/systemd/system
for program in systemctl deb-systemd-invoke; do
    # shellcheck disable=SC2016 # expanded by the program
    printf '%s\n' '#!/bin/sh' 'echo "$*" >> /run/fake/calls' > "/run/fake/$program"
    chmod 755 "/run/fake/$program"
done
mv /usr/lib/swarmd/cleanup /tmp/cleanup
ln -s /bin/false /usr/lib/swarmd/cleanup
if PATH=/run/fake:$PATH dpkg --remove swarmd; then
    fail "the removal did not fail"
fi
mv -f /tmp/cleanup /usr/lib/swarmd/cleanup
[ "$(tail -n 1 /run/fake/calls)" = "restart swarmd.service" ] || fail "$(cat /run/fake/calls)"
rm -r /run/fake /run/systemd
# The state can be on another disk.
mkdir /tmp/disk
touch /tmp/disk/lock
ln -s /tmp/disk /var/lib/swarmd
mkdir -p /tmp/share '/tmp/disk/plugins/a 1/mounts'
touch /tmp/share/data
mount --bind /tmp/share '/tmp/disk/plugins/a 1/mounts'
dpkg --purge swarmd
[ -e /tmp/share/data ] || fail "the files of a mounted share were removed"
[ -z "$(ls -A /tmp/disk)" ] || fail "the state was not removed"
state | diff /tmp/before -

# After a rollback, dpkg has the right records, and still knows that the options were changed.
unset SWARM_HOST
imitate_systemd
dpkg --install /mnt/swarmd_*.deb
start_service
echo '# changed' >> /etc/default/swarmd
record=$(dpkg --status swarmd)
upgrade_and_roll_back
[ "$(dpkg --status swarmd)" = "$record" ] || fail "$(dpkg --status swarmd)"
[ "$(dpkg --verify swarmd)" = '??5?????? c /etc/default/swarmd' ] || fail "$(dpkg --verify swarmd)"
echo swarmd hold | dpkg --set-selections
if swarmctl upgrade --release /mnt/later; then
    fail "a package on hold was upgraded"
fi
echo swarmd install | dpkg --set-selections
dpkg --purge swarmd
end_imitation
state | diff /tmp/before -

# The RPM package.
imitate_systemd
# rpm does not know that this system has /bin/sh.
for name in rpm rpmdb; do
    # shellcheck disable=SC2016 # expanded by the program
    printf '%s\n' '#!/bin/sh' 'case $1 in --install | --upgrade) set -- --nodeps "$@" ;; esac' \
        "exec /usr/bin/$name --dbpath /tmp/rpm \"\$@\"" > /usr/local/bin/$name
    chmod 755 /usr/local/bin/$name
done
mkdir -p /usr/local/lib/swarmd
touch /usr/local/lib/swarmd/files
if rpm --install /mnt/earlier/swarmd-*.rpm; then
    fail "the package was installed next to the files of the script"
fi
rm /usr/local/lib/swarmd/files
rpm --install /mnt/earlier/swarmd-*.rpm
[ -e /run/fake/enabled ] || fail "the service is not enabled"
[ -e /etc/needrestart/conf.d/swarmd.conf ] || fail "needrestart is not configured"
start_service
container=$(pgrep -x web)
daemon=$(pgrep -x swarmd)
echo '# changed' >> /etc/default/swarmd
rpm --upgrade /mnt/swarmd-*.rpm
wait_for_daemon
[ "$(pgrep -x swarmd)" != "$daemon" ] || fail "the upgrade did not restart the daemon"
[ "$(pgrep -x web)" = "$container" ] || fail "the upgrade restarted a container"
[ -e /run/fake/enabled ] || fail "the upgrade disabled the service"
grep -qx '# changed' /etc/default/swarmd || fail "the upgrade changed the options"
record=$(rpm --query swarmd)
upgrade_and_roll_back
[ "$(rpm --query swarmd)" = "$record" ] || fail "$(rpm --query swarmd)"
if rpm --verify --nodeps swarmd | grep -v /etc/; then
    fail "the files differ from the records of rpm"
fi

# A failed removal leaves the package installed, so the daemon starts again.
mount --bind /bin/false /usr/lib/swarmd/cleanup
if rpm --erase swarmd; then
    fail "the removal did not fail"
fi
umount /usr/lib/swarmd/cleanup
wait_for_daemon

# Like `dpkg --remove`, the removal keeps the state and changed options.
rpm --erase swarmd
if pgrep 'swarm|web'; then
    fail "processes were left"
fi
[ ! -e /run/fake/enabled ] || fail "the service is still enabled"
[ -e /var/lib/swarmd/swarm.json ] || fail "the state was removed"
rm -r /etc/default/swarmd.rpmsave /var/lib/swarmd* /run/swarm /usr/local/bin/rpm*
end_imitation
state | diff /tmp/before -
