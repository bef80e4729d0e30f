# A vote with five services: http://localhost:8081/cats votes for cats, http://localhost:8082 has the
# result. The page for votes cannot reach the database.
#
#   swarmctl deploy
x-python: &python
  image: ${PYTHON_IMAGE:-python:3.13-alpine}
  stop_signal: SIGINT
  configs:
    - {source: vote, target: /srv/vote.py}

services:
  vote:
    <<: *python
    command: python3 /srv/vote.py vote
    ports: ["8081:8000"]
    networks: [front]
    depends_on: [queue]
    deploy: {replicas: 2}
  queue:
    image: ${REDIS_IMAGE:-redis:8}
    networks: [front]
  worker:
    <<: *python
    command: python3 /srv/vote.py worker
    networks: [front, back]
    depends_on: [queue, database]
  database:
    image: ${REDIS_IMAGE:-redis:8}
    command: --appendonly yes --protected-mode no
    volumes: ["votes:/data"]
    networks: [back]
  result:
    <<: *python
    command: python3 /srv/vote.py result
    ports: ["8082:8000"]
    networks: [back]
    depends_on: [database]

networks:
  front:
  back:
volumes:
  votes:
configs:
  vote: {file: vote.py}
