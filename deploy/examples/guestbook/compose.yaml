# An application with PostgreSQL and migrations: docs/howto/postgres.md deploys and changes it.
name: guestbook

services:
  db:
    image: postgres:15
    restart: always
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/admin_password
    secrets: [admin_password]
    volumes: ["data15:/var/lib/postgresql/data"]
    healthcheck:
      # While the image initializes a database, the server only listens on its Unix socket.
      test: pg_isready --host 127.0.0.1 --username postgres
      interval: 2s
      start_period: 5m

  migrate:
    image: guestbook
    command: alembic upgrade head
    secrets: [admin_password, app_login]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      mode: replicated-job
      restart_policy: {condition: none}

  web:
    image: guestbook
    build: app
    restart: always
    secrets: [app_login]
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy:
      replicas: 2
      labels:
        swarm.route: www.example.com,port=8000
      update_config: {order: start-first, failure_action: rollback}
      rollback_config: {order: start-first}

  worker:
    image: guestbook
    command: python3 worker.py
    restart: always
    secrets: [app_login]
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy:
      replicas: 1
      update_config: {failure_action: rollback}

volumes:
  data15:
secrets:
  admin_password: {file: admin_password}
  app_login: {file: app_login}
