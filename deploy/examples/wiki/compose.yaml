# A wiki with a database, whose data is in a volume: http://wiki.localhost on a manager, or port
# 8080 of any node. With WIKI_ROUTE=wiki.example.com, it has HTTPS: see docs/howto/routes.md.
#
#   head -c 24 /dev/urandom | base64 > password
#   swarmctl deploy
#   curl --data 'Hello!' http://wiki.localhost/home
services:
  database:
    image: ${REDIS_IMAGE:-redis:8}
    command: /etc/redis.conf
    volumes: ["pages:/data"]
    secrets: [password]
    configs:
      - {source: redis, target: /etc/redis.conf, uid: "999", mode: 0400}
  wiki:
    image: ${PYTHON_IMAGE:-python:3.13-alpine}
    command: python3 /srv/wiki.py
    # Python ignores SIGTERM as the first process of a container.
    stop_signal: SIGINT
    ports: ["8080:8000"]
    depends_on: [database]
    secrets: [password]
    configs:
      - {source: wiki, target: /srv/wiki.py}
    deploy:
      replicas: 2
      labels:
        swarm.route: ${WIKI_ROUTE:-wiki.localhost,tls=off},port=8000
      update_config: {order: start-first}

volumes:
  pages:
secrets:
  password: {file: password}
configs:
  redis: {file: redis.conf, template_driver: golang}
  wiki: {file: wiki.py}
