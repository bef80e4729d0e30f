#!/bin/sh
# Prints what the first process of a container has and sees, as lines of NAME, a tab and VALUE. The
# lines are the same with both versions of cgroups, and leave out the properties of the host.
# shellcheck disable=SC2016 # The programs are for awk.
exec 2>/dev/null
fact() { printf '%s\t%s\n' "$1" "$2"; }

fact directory "$(readlink /proc/1/cwd)"
fact input "$(readlink /proc/1/fd/0 | tr -d '0-9')"
fact command "$(tr '\0' ' ' </proc/1/cmdline)"
tr '\0' '\n' </proc/1/environ | sed 's/^/env./; s/=/\t/'
stat -c 'file.%n	%F %a %u:%g' /.dockerenv /etc/mtab /etc/hosts /etc/hostname /etc/resolv.conf
stat -c 'device.%n	%F %a %t:%T' /dev/xzero /dev/console /dev/null /dev/tty /dev/shm
ip -o address | awk '$4 !~ /^fe80/ { sub(/@.*/, "", $2); print "address." $2 "." $3 "\t" $4 }'
ip route | awk '$1 == "default" { print "route\t" $3, $5 }'

cd /sys/fs/cgroup || cd /
set --
for file in /proc/1/status /proc/1/limits /proc/1/mountinfo /proc/1/oom_score_adj \
    /etc/hosts /etc/hostname /etc/resolv.conf /proc/sys/kernel/hostname /proc/sys/kernel/domainname \
    /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/net/ipv4/ping_group_range \
    memory.max memory/memory.limit_in_bytes memory.low memory/memory.soft_limit_in_bytes \
    pids.max pids/pids.max cpu.max cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us; do
    if [ -r "$file" ]; then set -- "$@" "$file"; fi
done
awk '
function fact(name, value) { print name "\t" value }
function rest(first,   text, i) {
    for (i = first; i <= NF; i++) text = text (i > first ? " " : "") $i
    return text
}
function limit(value) { return value == "max" || value + 0 <= 0 || length(value) > 15 ? "none" : value }
function options(list, pattern,   all, count, i, text) {
    count = split(list, all, ",")
    for (i = 1; i <= count; i++) if (all[i] ~ pattern) text = text " " all[i]
    return text
}
FILENAME ~ /status/ {
    # A privileged container has all capabilities of the host.
    if (/^Cap/) fact("process." substr($1, 1, 6), $2 ~ /^0000000/ ? $2 : "most")
    else if (/^(Uid|Gid|Groups|Umask|NoNewPrivs|Seccomp):/) fact("process." substr($1, 1, length($1) - 1), rest(2))
    next
}
FILENAME ~ /limits/ {
    # Other limits are inherited from the host.
    if (/open files/ && $4 < 1000) fact("limit.files", $4 " " $5)
    if (/processes/ && $3 + 0 > 0 && $3 < 1000) fact("limit.processes", $3 " " $4)
    next
}
FILENAME ~ /mountinfo/ {
    # The kernel decides which of these paths exist.
    if ($5 ~ /^\/(proc|sys)\// && $5 !~ /^\/(proc\/sys|proc\/keys|sys\/firmware)$/) next
    for (i = 7; $i != "-"; i++) {}
    text = substr($6, 1, 2)
    if ($4 == "/" && $5 != "/") {
        text = $(i + 1) " " text options($6, "^no(suid|dev|exec|atime)$")
        text = text options($(i + 3), "^(size|mode|uid|gid|nr_inodes)=")
    }
    if ($7 ~ /^(shared|master)/) text = text " " substr($7, 1, 6)
    if ($5 ~ /^\/(proc\/keys|sys\/firmware)$/) text = "masked"
    fact("mount." $5, text)
    next
}
/^#/ || !NF { next }
FILENAME == "/etc/hosts" { for (i = 2; i <= NF; i++) hosts[$i] = hosts[$i] " " $1; next }
FILENAME ~ /resolv/ { resolver[$1] = resolver[$1] " " rest(2); next }
FILENAME ~ /memory.(max|limit)/ { fact("limit.memory", limit($1)); next }
FILENAME ~ /memory.(low|soft)/ { fact("limit.reservation", limit($1)); next }
FILENAME ~ /pids/ { fact("limit.pids", limit($1)); next }
FILENAME ~ /cpu.max/ { fact("limit.quota", limit($1)); fact("limit.period", $2); next }
FILENAME ~ /quota/ { fact("limit.quota", limit($1)); next }
FILENAME ~ /period/ { fact("limit.period", $1); next }
{ fact("content." FILENAME, rest(1)) }
END {
    for (name in hosts) fact("hosts." name, substr(hosts[name], 2))
    for (name in resolver) fact("resolver." name, substr(resolver[name], 2))
}' "$@"
