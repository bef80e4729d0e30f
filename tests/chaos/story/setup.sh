# shellcheck shell=bash disable=SC2034 # steps.txt uses the variables
# The first day: a swarm of three machines, and a forum with PostgreSQL in the directory ~/forum.
# The monitor periods are short, and nodes may be silent for long, because tests share their cores.
playground postgres
playground swarm
swarmctl update --acme https://10.0.0.254:14000/dir --acme-root ~/playground-ca.crt \
    --replace-after 15s --disconnect-grace 20s
mkdir -p ~/forum/app/migrations ~/forum/app/site/admin ~/forum/app/site/cgi-bin
cd ~/forum || exit
cat > compose.yaml << 'END'
name: forum
x-app: &app
  image: forum:${TAG:-latest}
  mem_limit: 128m
  secrets: [login]
  depends_on: {migrate: {condition: service_completed_successfully}}
services:
  db:
    image: postgres:15
    restart: always
    mem_limit: 512m
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/admin_password}
    secrets: [admin_password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 5s, start_period: 5m}
    deploy:
      update_config: {monitor: 1s}
  migrate:
    <<: *app
    command: sh /app/run.sh migrate
    secrets: [admin_password, login]
    depends_on: {db: {condition: service_healthy}}
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
  web:
    <<: *app
    build: app
    restart: always
    volumes: ["uploads:/uploads"]
    healthcheck: {test: "wget -qO /dev/null http://127.0.0.1:8080/version", interval: "${CHECK:-2s}"}
    deploy:
      replicas: ${REPLICAS:-2}
      labels: {swarm.update-steps: "${STEPS:-}"}
      update_config: {order: start-first, parallelism: 0, monitor: 1s, failure_action: rollback}
      rollback_config: {order: start-first, parallelism: 0, monitor: 1s}
  worker:
    <<: *app
    command: sh /app/run.sh worker
    restart: always
    deploy:
      labels: {swarm.autoscale: "${AUTOSCALE:-}"}
      update_config: {monitor: 1s, failure_action: rollback}
      rollback_config: {monitor: 1s}
  report:
    <<: *app
    command: sh /app/run.sh sql 'SELECT count(*) FROM posts'
    deploy:
      mode: replicated-job
      restart_policy: {condition: on-failure, max_attempts: 2}
      labels: {swarm.schedule: "* * * * *"}
volumes:
  data:
  uploads: {labels: {swarm.writers: many}}
secrets:
  admin_password: {file: admin_password}
  login: {file: login}
  staff: {file: staff}
x-swarm:
  route:
    - www.example.com,service=web,port=8080,maintenance=${MAINTENANCE:-false}
    - www.example.com/admin,service=web,port=8080,auth=secret:staff,maintenance=false
END
cat > app/Dockerfile << 'END'
FROM postgres:15 AS client
RUN mkdir -p /tmp/client/opt && cp /usr/lib/postgresql/*/bin/psql /tmp/client/opt && \
    for word in $(LD_TRACE_LOADED_OBJECTS=1 /tmp/client/opt/psql); do \
    case $word in /*) cp -L --parents "$word" /tmp/client ;; esac; done
FROM busybox:1.37
COPY --from=client /tmp/client /
COPY . /app
CMD ["sh", "/app/run.sh", "web"]
END
cat > app/run.sh << 'END'
set -e
IFS=: read -r PGUSER PGPASSWORD < /run/secrets/login
export PGUSER PGPASSWORD PGHOST=db PGDATABASE=postgres PGCONNECT_TIMEOUT=20
sql() { /opt/psql -qAt -v ON_ERROR_STOP=1 "$@"; }
cd /app
case $1 in
    sql) sql -c "$2" ;;
    web)
        [ "$(cat crash 2> /dev/null)" = 0 ] || httpd -f -p 8080 -h site &
        trap "kill $!; while pidof httpd > /dev/null; do sleep 0.1; done; exit 0" TERM
        [ ! -e crash ] || { sleep "$(cat crash)"; echo 'out of luck' >&2; exit 1; }
        wait ;;
    worker)
        trap 'exit 0' TERM
        while true; do sql -c 'UPDATE posts SET seen = true WHERE NOT seen' || true; sleep 10 & wait; done ;;
    migrate)
        login="$PGUSER LOGIN SUPERUSER PASSWORD '$PGPASSWORD'"
        PGUSER=postgres PGPASSWORD=$(cat /run/secrets/admin_password)
        number=$(sql -c "DO \$\$ BEGIN CREATE ROLE $login; EXCEPTION WHEN duplicate_object THEN END \$\$" \
            -c 'CREATE TABLE IF NOT EXISTS migrations ()' -c 'SELECT count(*) FROM migrations')
        [ "$number" = 0 ] || [ -e "migrations/$number" ] || { echo "unknown schema $number" >&2; exit 1; }
        while number=$((number + 1)); [ -e migrations/$number ]; do
            sql -1 -f migrations/$number -c 'INSERT INTO migrations DEFAULT VALUES'
        done ;;
esac
END
cat > app/site/cgi-bin/forum << 'END'
#!/bin/sh
number=$QUERY_STRING
case $REQUEST_METHOD$PATH_INFO in
    POST/rows) body=$(sh /app/run.sh sql "INSERT INTO posts (number) VALUES ($number)") ;;
    GET/rows) body=$(sh /app/run.sh sql 'SELECT number FROM posts') ;;
    POST/uploads) cat > "/uploads/.$number" && mv "/uploads/.$number" "/uploads/$number" ;;
    GET/uploads) cd /uploads && set -- [0-9]* && { [ ! -e "$1" ] || body=$(cat "$@"); } ;;
esac || echo 'Status: 500 Internal Server Error'
printf 'Content-Length: %s\n\n%s' ${#body} "$body"
END
chmod +x app/site/cgi-bin/forum
echo 1 > app/site/version
echo 'For the staff' > app/site/admin/index.html
echo 'CREATE TABLE posts (number bigint); INSERT INTO posts VALUES (0)' > app/migrations/1
echo 'ALTER TABLE posts ADD seen boolean DEFAULT false' > app/migrations/2
echo first > admin_password
echo app_1:first > login
echo anna:password-1 > staff
touch .env
cat > compose.staging.yaml << 'END'
x-swarm: {route: "staging.example.com,service=web,port=8080", after-copy: mask, backup: ""}
services:
  mask:
    image: postgres:15
    command: psql -h 127.0.0.1 -U postgres -c 'UPDATE posts SET number = -1'
    network_mode: service:db
    depends_on: {db: {condition: service_healthy}}
END

# A further stack, for the setting `members`. A member needs 10 s to catch up after its start, and then votes unless it is
# broken. Each node has a client, which prints the time whenever two members have voted.
mkdir ~/quorum
cat > ~/quorum/compose.yaml << 'END'
name: quorum
x-common: &common
  image: busybox:1.37
  restart: always
  init: true
  mem_limit: 32m
x-member: &member
  <<: *common
  command: sh -c '[ -e /data/broken ] || echo yes > /data/vote; sleep 10; exec httpd -f -h /data'
  environment: {ROUND: "${ROUND:-1}"}
  secrets: [key]
  healthcheck: {test: "wget -qO /dev/null http://127.0.0.1/vote", interval: 2s, retries: 2}
  deploy: {update_config: {monitor: 1s}}
services:
  m1: {<<: *member, volumes: ["m1:/data"]}
  m2: {<<: *member, volumes: ["m2:/data"]}
  m3: {<<: *member, volumes: ["m3:/data"]}
  client:
    <<: *common
    command:
      - sh
      - -c
      - >-
        while sleep 1; do
        votes=$$(for member in m1 m2 m3; do timeout 2 wget -qO - http://$$member/vote 2> /dev/null & done | grep -c yes);
        [ $$votes -lt 2 ] || date +%s; done
    deploy: {mode: global}
volumes: {m1: {}, m2: {}, m3: {}}
secrets: {key: {file: key}}
END
echo first > ~/quorum/key

# A published application, for the setting `album`. Its makers work on machine-5. It keeps its photos at an absolute path, and
# only lists them if it has the one from before its first deployment, and the index in its volume.
mkdir -p ~/album ~/makers/site/cgi-bin
cat > ~/album/compose.yaml << 'END'
services:
  photos:
    image: registry.example.com:5000/album:1
    restart: always
    init: true
    mem_limit: 64m
    ports: ["8000:80"]
    volumes: ["/srv/album:/photos", "index:/index"]
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
volumes: {index: {}}
END
printf '%s\n' x-swarm: '  route: preview.example.com' > ~/album/compose.override.yaml
printf '%s\n' 'FROM busybox:1.37' 'COPY site /site' 'CMD ["httpd", "-f", "-h", "/site"]' > ~/makers/Dockerfile
cat > ~/makers/site/cgi-bin/photos << 'END'
#!/bin/sh
number=$QUERY_STRING
case $REQUEST_METHOD in
    POST) cat > "/photos/.$number" && mv "/photos/.$number" "/photos/$number" ;;
    GET) [ -e /photos/earlier ] && [ -e /index/created ] && set -- /photos/[0-9]* && { [ ! -e "$1" ] || body=$(cat "$@"); } ;;
esac || echo 'Status: 500 Internal Server Error'
printf 'Content-Length: %s\n\n%s' ${#body} "$body"
END
chmod +x ~/makers/site/cgi-bin/photos

# What the team knows: its commands, the newest and the running version, and the staff's password.
deploy='swarmctl deploy --wait-timeout 4m' rollback='swarmctl rollback'
version=1 served=1 password=1
new_version() { version=$((version + 1)); echo $version > app/site/version; }
is_released() { previous=$served served=$version; }
new_migration() { migration=app/migrations/$(($(find app/migrations -type f | wc -l) + 1)); echo "$1" > "$migration"; }
new_password() { password=$((password + 1)); echo "anna:password-$password" > "$1"; }
set_variable() { sed -i "/^$1=/d" .env; echo "$1=$2" >> .env; }
status() { curl -s -o /dev/null -w '%{http_code}' "$@" https://www.example.com/version; }
node_of() { swarmctl service ps --filter desired-state=running --format '{{.Node}}' "forum_$1" | sed -n 1p; }
other_than() { if [ "$1" = machine-2 ]; then echo machine-3; else echo machine-2; fi; }
node_is() { swarmctl node ls --format '{{.Hostname}} {{.Status}}' | grep -x "$1 $2" > /dev/null; }

# What goes wrong. Each third crash hits the same service, and the swarm replaces its task.
kill_after() { timeout --signal KILL "$1" bash -c "$2" || true; }
crash_task() {
    local services=(db web worker) service task
    service=forum_${services[${crashes:-0} % 3]} crashes=$((${crashes:-0} + 1))
    task=$(swarmctl service ps -q --filter desired-state=running "$service" | sed -n 1p)
    swarmctl kill "$task"
    while swarmctl service ps -q --filter desired-state=running "$service" | grep -x "$task" > /dev/null; do sleep 0.2; done
    # An update would replace a successor that has not started yet.
    [ "$service" != forum_web ] || until swarmctl service ls --filter name=forum_web --format '{{.Replicas}}' | grep -E '^([0-9]+)/\1' > /dev/null; do sleep 0.2; done
}

# What the team does with the members. The first deployment of their stack sets the variable `quorum_checked`.
members() { [ -z "$quorum_checked" ] || swarmctl service ps --filter desired-state=running --format "$1" quorum_m{1,2,3}; }
node_of_member() { members '{{.Name}} {{.Node}}' | sed -n "s/^quorum_$1\.1 //p"; }
member_on() { members '{{.Name}} {{.Node}}' | sed -n "s/\.1 $1\$//p"; }
await_members() { while swarmctl service ls --format '{{.Name}} {{.Replicas}}' | grep '^quorum_m. 0/' > /dev/null; do sleep 1; done; }
deploy_members() { (cd ~/quorum && swarmctl deploy "$@"); }
new_round() { echo ROUND=$RANDOM$RANDOM > ~/quorum/.env; }
break_member() { swarmctl exec "$1" mv /data/vote /data/broken; }
mend_member() { swarmctl exec "$1" mv /data/broken /data/vote; }
# Nothing that runs moves by itself, so after a drain, one node has two members until the team moves one away.
spread_members() {
    local full free member
    await_members
    full=$(members '{{.Node}}' | sort | uniq -d)
    [ -n "$full" ] || return 0
    free=$(printf 'machine-%s\n' 1 2 3 | grep -vxF "$(members '{{.Node}}')" | sed -n 1p)
    member=$(member_on "$full" | sed -n 1p)
    swarmctl volume move "$member" --to "$free"
}

# What the team does with the album. Its first deployment sets the variable `album`, and its schedule `album_saved`.
deploy_album() { (cd ~/album && swarmctl deploy "$@"); }
node_of_album() { [ -z "$album" ] || swarmctl service ps --filter desired-state=running --format '{{.Node}}' album_photos; }
album_serves() { test "$(curl -s https://preview.example.com/version)" = "$1"; }
publish_album() {
    published=$((${published:-0} + 1))
    echo $published > ~/makers/site/version
    tar -cC ~ makers | ssh machine-5 'image=registry.example.com:5000/album:1; tar -x && swarmctl build -q -t $image makers && swarmctl push $image'
}
# No command copies an absolute path, so the team does that while the application is stopped.
move_album() {
    local from
    from=$(node_of_album)
    swarmctl service scale album_photos=0
    ssh -n "$from" tar -cC /srv album | ssh "$1" 'rm -rf /srv/album; tar -xC /srv'
    swarmctl stack move --yes --to "$1" album
    swarmctl service scale album_photos=1
    ssh -n "$from" rm -r /srv/album
}
move_album_off() { [ "$(node_of_album)" != "$1" ] || move_album "$(other_than "$1")"; }

# What the team does with the floating address. Its deployment sets the variable `address`, to which visitors then go.
deploy_address() { (cd ~/floating-address && swarmctl deploy "$@"); }
node_of_address() { local node; for node in machine-{1,2,3}; do ssh -n $node busybox ip address | grep ' 10.0.0.100/' > /dev/null && echo $node; done | tail -1 || true; }
task_of_address() { swarmctl service ps -q --filter desired-state=running --filter "node=$1" address_keepalived; }
has_data() { [ "$(node_of db)" = "$1" ] || [ "$(node_of web)" = "$1" ] || [ "$(node_of_album)" = "$1" ]; }

# What the test looks at after each step. Jobs come and go, except that a repetition runs no migration.
tasks() { swarmctl service ls -q | xargs swarmctl service ps --format '{{.ID}} {{.Name}}' "$@" | sed 's/ *\\_//; s/\..*//'; }
all_tasks() { tasks | grep -v forum_report; }
running_tasks() { tasks --filter desired-state=running | sed -E '/forum_report|forum_migrate|-run-/d'; }
check_services() { ! swarmctl service ls --format '{{.Name}} {{.Mode}} {{.Replicas}}' | grep -E ' replicated 0/' >&2; }
last_result() { swarmctl stack history --format '{{.Result}}' forum | tail -1; }
login() { printf anna:password-%s "$1" | base64; }
messages() { cat /mnt/backups/messages 2> /dev/null || true; }
overview() { swarmctl overview || [ $? = 1 ]; }
# Since the last check, some client has had two votes at least every 7 s. Two members that stop together are away for longer.
check_quorum() {
    [ -n "$quorum_checked" ] || return 0
    local since=$quorum_checked
    await_members
    quorum_checked=$(date +%s)
    { echo "$since"; swarmctl service logs --raw --since "$since" quorum_client; echo "$quorum_checked"; } | sort -nu |
        awk 'NR > 1 && $1 - last > 7 { print "no two members have answered for " $1 - last " s after " last; lost = 1 }
            { last = $1 } END { exit lost }' >&2
}

# The data begins on the workers.
swarmctl node update --availability pause machine-1
$deploy
swarmctl node update --availability active machine-1
