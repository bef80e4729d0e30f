x-wiki: &wiki
  image: ${REGISTRY}/mediawiki:${TAG}
  env_file: .env

services:
  mediawiki:
    <<: *wiki
    restart: unless-stopped
    depends_on:
      migrate:
        condition: service_completed_successfully
    ports:
      - "8080:80"
    volumes:
      - ./images:/var/www/html/images
      - ./LocalSettings.php:/var/www/html/LocalSettings.php
    healthcheck:
      test: ["CMD", "php", "-r", "exit(readfile('http://mediawiki/api.php?action=query&format=json') ? 0 : 1);"]
      interval: 5s

  migrate:
    <<: *wiki
    command: /setup/migrate.sh
    depends_on:
      database:
        condition: service_healthy
    volumes:
      - ./migrate.sh:/setup/migrate.sh:ro
      - ./LocalSettings.php:/setup/LocalSettings.php:ro

  database:
    image: ${REGISTRY}/postgres:${TAG}
    container_name: wiki_postgres
    restart: unless-stopped
    shm_size: 128mb
    environment:
      POSTGRES_USER: wiki
      POSTGRES_PASSWORD: ${DB_PASSWORD:?}
    volumes:
      - ${DB_LOCATION}:/var/lib/postgresql/data
      - ./initdb:/docker-entrypoint-initdb.d:ro
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username wiki
      interval: 5s
      retries: 5
