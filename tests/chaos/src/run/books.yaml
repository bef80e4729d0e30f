# The test replaces the words that start with a dollar sign.
x-service: &service
  image: localhost/local:1
  stop_signal: SIGKILL
  # A deployer can only return to an operator's release if that has the firewall too.
  labels: { swarm.blocked: "nodes,link-local" }
x-deploy: &deploy
  resources: { limits: { memory: 128M } }
  restart_policy: { delay: 1s }
  update_config: { monitor: 0s }
  rollback_config: { monitor: 0s }
services:
  db:
    <<: *service
    environment: { ROLE: BooksDatabase, VERSION: "$DATABASE" }
    volumes: ["data:/data"]
    deploy: *deploy
  migrate:
    <<: *service
    environment: { ROLE: Migration, VERSION: "$VERSION", BEHAVIOR: "$BEHAVIOR" }
    depends_on: [db]
    deploy:
      mode: replicated-job
      resources: { limits: { memory: 128M } }
      restart_policy: { condition: none }
  web:
    <<: *service
    environment: { ROLE: Books, VERSION: "$VERSION" }
    depends_on:
      migrate: { condition: service_completed_successfully }
    ports: ["$PORT:8080"]
    deploy: *deploy
volumes:
  data: {}
