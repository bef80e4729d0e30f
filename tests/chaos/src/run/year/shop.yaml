# The test replaces the words that start with a dollar sign.
x-names: &names
  NODE: "{{.Node.Hostname}}"
  TASK: "{{.Task.Name}}"
services:
  web:
    image: localhost/shop:$VERSION
    environment: { <<: *names, ROLE: Web }
    secrets: [key]
    ports: ["8080:8080"]
    volumes: ["$WITNESS:/witness:ro"]
    deploy:
      replicas: 2
      labels:
        swarm.route: shop.example.com,port=8080,tls=off
      restart_policy: { delay: 1s }
      update_config: { order: start-first, parallelism: 0, monitor: 1ms }
  db:
    image: localhost/shop:0
    environment: { <<: *names, ROLE: Database }
    volumes: ["data:/data", "$WITNESS:/witness:ro"]
    deploy:
      labels: { $BACKUP }
      # With one manager, the database is on a worker.
      placement: { constraints: [node.hostname != n1] }
      # Reboots must not use up the attempts.
      restart_policy: { condition: on-failure, max_attempts: 2, delay: 1s }
      update_config: { monitor: 1ms }
volumes:
  data: {}
secrets:
  key:
    file: ./key
