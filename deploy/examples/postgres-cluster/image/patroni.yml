# `start-db` adds the name and the addresses of each member.
scope: pg
log: {level: WARNING}
# Keep this older API of etcd, whose reads the file `patroni` repairs. With `etcd3`, a former leader can take
# its lock back after a partition, which loses the commits of its successor.
etcd:
  hosts: [etcd1:2379, etcd2:2379, etcd3:2379]
restapi:
  listen: 0.0.0.0:8008

# Only the first deployment reads this section. Later, use `patronictl edit-config`.
bootstrap:
  initdb: [{encoding: UTF8}, data-checksums]
  dcs:
    # A lost leader is replaced after this many seconds. Patroni allows no less.
    ttl: 20
    loop_wait: 1
    retry_timeout: 9
    # Only a member with all confirmed commits becomes the leader. A leader that is alone confirms none.
    synchronous_mode: true
    synchronous_mode_strict: true
    # The leader continues without etcd, as long as it reaches all members.
    failsafe_mode: true
    postgresql:
      use_pg_rewind: true
      parameters:
        max_connections: 100
        # A member that was away can catch up from so much of the log.
        wal_keep_size: 1GB

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /data/postgres
  pgpass: /tmp/pgpass
  use_unix_socket: true
  use_unix_socket_repl: true
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  basebackup: {checkpoint: fast}
  # A former leader that cannot undo its unconfirmed commits copies the new leader.
  remove_data_directory_on_rewind_failure: true
  parameters:
    unix_socket_directories: /var/run/postgresql
    shared_buffers: 128MB
    max_slot_wal_keep_size: 4GB
    # Commits wait for a lost replica until the first of these times has passed.
    wal_sender_timeout: 10s
    wal_receiver_timeout: 10s
    wal_retrieve_retry_interval: 1s
    # These end the sessions of a lost proxy, and so release their locks.
    tcp_keepalives_idle: 10
    tcp_keepalives_interval: 5
    tcp_keepalives_count: 3
  pg_hba:
    - local all all trust
    - local replication all trust
    - host all postgres all reject
    - host all all all scram-sha-256
