#!/bin/bash
# Makes an archive with the state that given programs store, see README.md.
#   make.sh PROGRAMS IMAGE.tar ARCHIVE.tar.xz     (as root; needs ip, openssl, pebble, tar and xz)
# IMAGE.tar is a root file system with the static program /hello, which answers each connection at
# port 8080 with /hello.txt, /data/file, /run/secrets/secret1 and /config1.
name=10.97.0.9:5000/hello:1 # no node has this address, so no registry is ever used
bin=$(cd "${1:?}" && pwd) || exit 2; image=$(realpath "${2:?}"); archive=$(realpath "${3:?}")
W=$(mktemp -d); O=$W/out; T=ms$$; mkdir -p "$O/expected"
finish() {
  for f in "$W"/pid.*; do [ -f "$f" ] && kill "$(cat "$f")" 2>/dev/null; done; sleep 1
  for i in 1 2 4; do for p in $(ip netns pids $T-$i 2>/dev/null); do kill -9 "$p" 2>/dev/null; done; done
  for i in 1 2 4 hub; do ip netns del $T-$i 2>/dev/null; done
  grep -o " $W[^ ]*" /proc/mounts | sort -r | while read -r m; do umount -l "$m"; done
  for g in /sys/fs/cgroup/*/$T* /sys/fs/cgroup/$T*; do [ -d "$g" ] && find "$g" -depth -type d -exec rmdir {} \; 2>/dev/null; done
  rm -rf "$W"
}
trap finish EXIT
die() { echo "error: $*" >&2; exit 1; }
ctl() { local i=$1; shift; timeout 60 "$bin/swarmctl" -H "unix://$W/$i/sock" "$@"; }
start() {
  mkdir -p "$W/$1"
  ip netns exec $T-$1 "$bin/swarmd" --state-dir "$W/$1/state" --run-dir "$W/$1/run" --socket "$W/$1/sock" --cgroup-parent $T-$1 >>"$W/$1/log" 2>&1 &
  echo $! >"$W/pid.$1"; disown
  for _ in $(seq 300); do [ -S "$W/$1/sock" ] && return; sleep 0.1; done; die "daemon $1: $(tail -1 "$W/$1/log")"
}
power_off() { # the daemon stops, then everything on the node ends at once
  kill "$(cat "$W/pid.$1")"; while kill -0 "$(cat "$W/pid.$1")" 2>/dev/null; do sleep 0.1; done; rm "$W/pid.$1"
  for p in $(ip netns pids $T-$1); do kill -9 "$p"; done; sleep 0.5
}
ip netns add $T-hub; ip -n $T-hub link add br0 type bridge; ip -n $T-hub link set br0 up
for i in 1 2 4; do
  ip netns add $T-$i; ip -n $T-hub link add v$i type veth peer eth0 netns $T-$i; ip -n $T-hub link set v$i master br0 up
  ip -n $T-$i addr add 10.97.0.$i/24 dev eth0; ip -n $T-$i link set eth0 up; ip -n $T-$i link set lo up; start $i
  ctl $i image import -c 'ENTRYPOINT ["/hello"]' -m 'tiny server' "$image" $name >/dev/null || die "import"
done

# A manager and a worker. Certificates are valid for ten years, and there is a snapshot after 30 entries.
ctl 1 init --advertise-addr 10.97.0.1 --cert-expiry 87600h --task-history-limit 2 --snapshot-interval 30 >/dev/null || die init
ctl 2 join --token "$(ctl 1 join-token -q worker)" 10.97.0.1:2377 >/dev/null || die join
for _ in $(seq 100); do [ "$(ctl 1 node ls | grep -c ' Ready ')" = 2 ] && break; sleep 0.1; done
me=$(ctl 1 node inspect self --format '{{.ID}}'); other=$(ctl 1 node ls -q | grep -v "$me")
ctl 1 node update --label-add place=manager "$me"; ctl 1 node update --label-add place=worker --label-add zone=b "$other"
printf 'secret one' | ctl 1 secret create -l kind=fixture secret1 -
printf 'config one' | ctl 1 config create -l kind=fixture config1 -
ctl 1 network create --attachable --label kind=fixture --subnet 10.77.0.0/24 net1
ctl 1 network create --ipv6 --subnet 10.78.0.0/24 --subnet fd00:78::/64 --internal dual
ctl 1 network create --opt encrypted --subnet 10.79.0.0/24 private
ctl 1 network create -d macvlan --config-only --opt parent=eth0 --subnet 192.168.99.0/24 lan-config
for n in 1 2; do ctl $n volume create --label kind=fixture vol$n; done
ctl 1 token create --role worker --uses 5 token1 >/dev/null
ctl 1 client create --role operator --expiry 87600h -o "$O/client.context" client1
n=0
for place in manager worker; do n=$((n + 1))
  ctl 1 service create -q --name on-$place -l kind=fixture --container-label c=d --env A=B --constraint node.labels.place==$place \
    --network name=net1,alias=$place-alias --publish 808$n:8080 --secret secret1 --config source=config1,target=/config1 \
    --mount type=volume,source=vol$n,target=/data --stop-grace-period 1s --limit-memory 64m --reserve-memory 8m \
    --ulimit nofile=64:128 --log-driver local --update-parallelism 2 --update-order start-first --restart-delay 1s --read-only $name || die service
done
ctl 1 service create -q --name everywhere --mode global --network dual --network private --stop-grace-period 1s \
  --mount type=tmpfs,target=/tmp,tmpfs-size=1m $name || die service
ctl 1 service update -q --env-add A=C on-manager || die update

# A signed image, a stack, a job and local containers.
signed=10.97.0.9:5000/signed:1
P=$O/project; mkdir -p "$P/build"; printf built-file >"$P/build/hello.txt"
printf 'FROM %s\nCOPY hello.txt /hello.txt\n' $name >"$P/build/Dockerfile"
ctl 1 build -q -t $signed "$P/build" >"$O/expected/built-image" || die build
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$W/sign.key"; openssl pkey -in "$W/sign.key" -pubout -out "$W/sign.pub"
ctl 1 update --trusted-key "${signed%:*}=$W/sign.pub" --replace-after 3s >/dev/null || die "trusted key"
ctl 1 image sign --key "$W/sign.key" $signed >/dev/null || die sign
ctl 1 info | grep -A1 -E 'Trusted Keys|Replace After' >"$O/expected/settings"
for v in first second; do # The first deployment has a config that the second one removes.
  cat >"$P/stack-$v.yaml" <<Y
services:
  db: {image: "$name", stop_grace_period: 1s, deploy: {placement: {constraints: [node.labels.place==manager]}}}
  web:
    image: "$signed"
    stop_grace_period: 1s
    environment: {DEPLOYMENT: $v}
    depends_on: [db]
    ports: ["8083:8080"]
    configs: [{source: $v, target: /config1}]
    deploy: {placement: {constraints: [node.labels.place==manager]}, update_config: {monitor: 1s}}
configs: {$v: {content: "config $v"}}
Y
  ctl 1 stack deploy -q --wait --prune --resolve-image never -c "$P/stack-$v.yaml" shop >/dev/null || die "stack deploy"
done
# The job is due on February 29 only. Its one run has failed for good, and must not be repeated.
ctl 1 service create -q --name nightly --mode replicated-job --replicas 2 --max-concurrent 1 --schedule '0 3 29 2 *' --schedule-timezone Europe/Berlin \
  --schedule-overlap replace --schedule-window 1m --restart-condition none --no-resolve-image --entrypoint /missing $name >/dev/null || die job
ctl 1 job run -q nightly >/dev/null 2>&1
ctl 1 client create --role reader --expiry 87600h --docker-certs "$O/docker-certs" docker1 >/dev/null 2>&1 || die "client"

# Local containers, on the worker.
ctl 2 network create -d bridge --scope local --subnet 10.80.0.0/24 --label kind=fixture bridge1 >/dev/null || die bridge
ctl 2 volume create local1 >/dev/null; echo "volume local" >"$(ctl 2 volume inspect local1 --format '{{.Mountpoint}}')/file"
run() { local n=$1; shift; ctl 2 run -d --name "$n" --stop-timeout 1 -l kind=fixture -e A=B "$@" $name >/dev/null || die "run $n"; }
run always --restart always --network bridge1 --ip 10.80.0.7 --network-alias other -p 8084:8080 -v local1:/data --memory 32m
run unless-stopped --restart unless-stopped --network net1
run stopped --restart unless-stopped --network bridge1 -p 8085:8080
run no-policy
printf 'own file' >"$W/own"; ctl 2 cp "$W/own" stopped:/config1 && ctl 2 stop stopped >/dev/null || die stop
ctl 2 create --name created --restart on-failure:3 $name >/dev/null || die create
cat >"$P/compose.yaml" <<Y
name: project
services:
  app: {image: "$name", restart: always, stop_grace_period: 1s, ports: ["8086:8080"], volumes: ["data:/data"]}
volumes: {data: {}}
Y
ctl 2 compose -f "$P/compose.yaml" up -d >/dev/null 2>&1 || die "compose up"
ctl 2 container inspect always unless-stopped stopped no-policy created project-app-1 >"$O/expected/containers.json" || die inspect
ctl 2 network inspect bridge1 project_default >"$O/expected/bridges.json" || die inspect
ctl 1 job ps -q nightly | sort >"$O/expected/job-tasks"

for n in 1 2; do echo "volume $n" >"$(ctl $n volume inspect vol$n --format '{{.Mountpoint}}')/file"; done
# A volume that has moved, with the copy that it has left behind.
ctl 1 volume create moved >/dev/null; echo "volume moved" >"$(ctl 1 volume inspect moved --format '{{.Mountpoint}}')/file"
ctl 1 volume move moved --from "$me" --to "$other" >/dev/null || die "volume move"
printf testtest >"$W/key"; ctl 1 backup --key-file "$W/key" "$O/swarm.backup" || die backup
ctl 1 backup --images --key-file "$W/key" "$O/images.backup" || die "backup with images"
ctl 1 stack history --format json shop >"$O/expected/stack-history.jsonl" || die history
ctl 1 service history --format json on-manager >"$O/expected/service-history.jsonl" || die history
sleep 1
for kind in service secret config node; do ctl 1 $kind inspect $(ctl 1 $kind ls -q) >"$O/expected/${kind}s.json" || die inspect; done
ctl 1 network inspect $(ctl 1 network ls --filter scope=swarm -q) >"$O/expected/networks.json" || die inspect
ctl 1 swarm ca >"$O/expected/ca.pem"; ctl 1 join-token -q worker >"$O/expected/join-token-worker"
for n in 1 2; do ctl $n volume inspect vol$n >"$O/expected/volume$n.json"; ctl $n image inspect $name >"$O/expected/image$n.json"; done
env -u SWARM_HOST HOME="$O/config" "$bin/swarmctl" context import prod "$O/client.context"
env -u SWARM_HOST HOME="$O/config" "$bin/swarmctl" context create --host ssh://root@10.97.0.1 lab
env -u SWARM_HOST HOME="$O/config" "$bin/swarmctl" context use prod
ctl 1 events --since 1h --until 0s --format json >"$O/expected/events.jsonl" || die events
ctl 1 events --since 1h --until 0s --format json --filter type=audit >"$O/expected/audit.jsonl" || die audit
power_off 1; power_off 2

# A locked manager.
ctl 4 init --advertise-addr 10.97.0.4 --cert-expiry 87600h --snapshot-interval 30 --autolock >/dev/null || die init
ctl 4 swarm unlock-key -q >"$O/expected/unlock-key"
ctl 4 service create -q -d --name later --replicas 3 --constraint node.labels.none==x --security-opt apparmor=own --network-send-bps 1m $name
ctl 4 update --trusted-key "${signed%:*}=$W/sign.pub" --verify-local-images >/dev/null || die "local images"
ctl 4 service create -q --name tried --autoscale max=1,cpu=1 --rebalance --update-order start-first $name >/dev/null || die tried
ctl 4 service update -q --env-add A=B --update-steps 0%:1s,5% tried >/dev/null || die trial
# A certificate of an authority that validates nothing.
openssl req -x509 -newkey rsa -nodes -subj /CN=pebble -addext subjectAltName=IP:10.97.0.4 -addext basicConstraints=CA:FALSE \
  -keyout "$W/pebble.key" -out "$W/pebble.crt" 2>/dev/null
echo '{"pebble": {"listenAddress": ":14000", "certificate": "pebble.crt", "privateKey": "pebble.key"}}' >"$W/pebble.json"
(cd "$W" && PEBBLE_VA_ALWAYS_VALID=1 PEBBLE_VA_NOSLEEP=1 ip netns exec $T-4 pebble -config pebble.json >/dev/null 2>&1 &)
echo 10.97.0.4 shop.example.com >"$W/hosts"; nsenter -m -t "$(cat "$W/pid.4")" mount --bind "$W/hosts" /etc/hosts
for _ in $(seq 30); do ctl 4 update --acme https://10.97.0.4:14000/dir --acme-root "$W/pebble.crt" && break; sleep 1; done
ctl 4 service create -q --name routed --route shop.example.com,port=8080 $name >/dev/null || die route
for _ in $(seq 30); do ctl 4 route ls | grep -q valid, && break; sleep 1; done
ctl 4 route ls --format '{{.Route}}={{.Expires}}' | grep '=2' >"$O/expected/routes" || die certificate
ctl 4 service inspect later tried routed >"$O/expected/locked-services.json"
power_off 4

for pair in 1:manager 2:worker 4:locked; do mkdir "$O/${pair#*:}"; cp -a --sparse=always "$W/${pair%:*}/state" "$W/${pair%:*}/run" "$O/${pair#*:}/"; done
find "$O" -type s -delete
tar -C "$O" --sort=name --numeric-owner --sparse --xattrs -c . | xz -9e >"$archive" && ls -l "$archive"
