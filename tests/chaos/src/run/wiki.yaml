# The task writes its rows into ./data, beside the pages that it receives.
services:
  pages:
    image: localhost/local:1
    restart: always
    stop_signal: SIGKILL
    environment:
      ROLE: Wiki
      EDITION: $EDITION
    ports: ["8081:8080"]
    volumes: ["./data:/data", "./title:/title:ro"]
    deploy:
      restart_policy: { delay: 1s }
      update_config: { monitor: 0s, failure_action: continue }
