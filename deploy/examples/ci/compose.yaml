# A shop that a CI system builds and deploys, see docs/howto/ci.md. Each release runs a migration,
# and then gives a tenth of the requests to the new version, which is rolled back if it fails.
services:
  migrate:
    # The same image as the service `web`.
    image: shop
    command: [busybox, sh, /app/migrate.sh]
    deploy:
      mode: replicated-job
      restart_policy: {condition: none}
      resources: {limits: {memory: 64m}}
  web:
    image: shop
    build:
      context: app
      args: {BASE: "${BUSYBOX_IMAGE:-busybox:1.37}"}
    # New tasks only start after the migration has succeeded. Until then, the old ones serve.
    depends_on:
      migrate: {condition: service_completed_successfully}
    healthcheck:
      test: [CMD, busybox, wget, -qO, /dev/null, "http://127.0.0.1:8080/"]
      interval: 1s
    stop_signal: SIGKILL
    deploy:
      replicas: 2
      resources: {limits: {memory: 64m}}
      update_config: {order: start-first, failure_action: rollback, monitor: "${MONITOR:-5s}"}
      labels:
        swarm.route: ${HOST:-shop.example.com},port=8080,tls=${TLS:-auto}
        swarm.update-steps: ${STEPS-10%:2m}
