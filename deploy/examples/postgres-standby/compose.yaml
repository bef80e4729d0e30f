# PostgreSQL that loses no confirmed transaction with a node: a commit waits until a standby on
# another node has it. So while the standby is down, nothing can be written.
#
#   swarmctl node update --label-add postgres=primary NODE
#   swarmctl node update --label-add postgres=standby OTHER-NODE
#   openssl rand -hex 16 > password
#   swarmctl deploy postgres
#
# If the node of the primary is lost, make sure that it is switched off, and promote the standby.
# Then point the clients to `standby`.
#
#   swarmctl service rm postgres_primary
#   swarmctl exec postgres_standby.1 psql -U postgres -c 'select pg_promote()'
x-postgres: &postgres
  image: ${POSTGRES_IMAGE:-postgres:17}
  environment:
    PGDATA: /data/postgres
    POSTGRES_PASSWORD_FILE: /run/secrets/password
  secrets: [password]
  configs:
    - {source: access, target: /etc/pg_hba.conf}
  tmpfs: [/var/run/postgresql]

services:
  primary:
    <<: *postgres
    command:
      - postgres
      - --listen_addresses=*
      - --hba_file=/etc/pg_hba.conf
      - --synchronous_standby_names=*
      - --wal_keep_size=1GB
    volumes: ["primary:/data"]
    deploy: {placement: {constraints: [node.labels.postgres==primary]}}
  standby:
    <<: *postgres
    # The first start copies the primary. Only a complete copy gets the name of the data directory.
    command:
      - sh
      - -ec
      - |
        while [ ! -e "$$PGDATA/PG_VERSION" ]; do
          rm -rf /data/copy
          PGPASSWORD=$$(cat "$$POSTGRES_PASSWORD_FILE") pg_basebackup --host primary --username postgres \
            --checkpoint fast --write-recovery-conf --pgdata /data/copy && mv -T /data/copy "$$PGDATA" || sleep 1
        done
        exec docker-entrypoint.sh postgres --listen_addresses='*' --hba_file=/etc/pg_hba.conf
    volumes: ["standby:/data"]
    deploy: {placement: {constraints: [node.labels.postgres==standby]}}

secrets:
  password: {file: password}
configs:
  access: {file: pg_hba.conf}
volumes:
  primary:
  standby:
