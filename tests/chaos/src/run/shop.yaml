# The test replaces the words that start with a dollar sign. The mount of the witness is read-only,
# because tasks with a writable one would count as having data.
services:
  web:
    image: localhost/shop:$VERSION
    environment:
      ROLE: Web
      NODE: "{{.Node.Hostname}}"
      TASK: "{{.Task.ID}}"
      BAD: "$BAD"
    depends_on: [db]
    secrets: [key]
    networks: [back]
    ports: ["8080:8080"]
    volumes: ["$WITNESS:/witness:ro"]
    deploy:
      replicas: $REPLICAS
      labels:
        swarm.route: >-
          shop.example.com,port=8080
          shop.example.com/staff,port=8080,auth=secret:staff
        swarm.update-listen-timeout: $LISTEN_TIMEOUT
      restart_policy: { delay: 1s }
      update_config: { order: start-first, monitor: 2s, failure_action: rollback }
      rollback_config: { order: start-first, monitor: 2s }
  db:
    image: localhost/shop:1
    environment:
      ROLE: Database
      NODE: "{{.Node.Hostname}}"
      TASK: "{{.Task.ID}}"
    networks: [back]
    volumes: ["data:/data", "$WITNESS:/witness:ro"]
    deploy:
      restart_policy: { delay: 1s }
  reader:
    image: localhost/shop:1
    environment:
      ROLE: Reader
      NODE: "{{.Node.Hostname}}"
      TASK: "{{.Task.ID}}"
    networks: [back]
    volumes: ["data:/data:ro", "$WITNESS:/witness:ro"]
    deploy:
      restart_policy: { delay: 1s }
  worker:
    # No other task spreads this image, so it depends on the copies that the swarm makes.
    image: localhost/shop:0
    environment:
      ROLE: Worker
      NODE: "{{.Node.Hostname}}"
      TASK: "{{.Task.ID}}"
    depends_on: [db]
    secrets: [key]
    networks: [back]
    volumes: ["$WITNESS:/witness:ro"]
    deploy:
      restart_policy: { delay: 1s }
      update_config: { monitor: 2s, failure_action: continue }
networks:
  back:
    driver: overlay
    driver_opts:
      encrypted: "true"
volumes:
  data: {}
secrets:
  key:
    file: ./key
  staff:
    file: ./staff
