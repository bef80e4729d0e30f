# The application of the manual: docs/tutorial.md builds and deploys it.
name: shop

services:
  # Takes orders.
  web:
    image: shop:${VERSION:-1}
    secrets: [db_password]
    depends_on: [db]
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:8080/health
      interval: 2s
    deploy:
      replicas: 3
      labels:
        swarm.route: shop.example.com,port=8080
      update_config:
        order: start-first

  # Ships the orders in the background.
  shipping:
    image: shop:${VERSION:-1}
    command: sh /app/shipping.sh
    secrets: [db_password]
    depends_on: [db]

  # Stores the orders.
  db:
    image: redis:7
    command: /etc/redis.conf
    volumes: ["data:/data"]
    secrets: [db_password]
    configs:
      - {source: redis, target: /etc/redis.conf}
    deploy:
      placement:
        constraints: [node.role==worker]

volumes:
  data:
secrets:
  db_password: {file: db_password}
configs:
  redis: {file: redis.conf, template_driver: golang}
