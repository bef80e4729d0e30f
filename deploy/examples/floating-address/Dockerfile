FROM debian:12-slim
RUN apt-get update \
 && apt-get upgrade --yes \
 && apt-get install --yes --no-install-recommends ca-certificates curl iproute2 keepalived \
 && rm -rf /var/lib/apt/lists/*
COPY --chmod=755 start move-address /usr/local/bin/
CMD ["start"]
