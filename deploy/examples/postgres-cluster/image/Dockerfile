# Debian 12 has PostgreSQL 15, and Debian 13 has 17. Choose before the first deployment, because another
# major version cannot open the data.
FROM debian:12
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get upgrade --yes \
 && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
    curl etcd-client etcd-server haproxy patroni postgresql python3-etcd \
 && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/* /etc/postgresql/* \
 && ln -s /usr/lib/postgresql/*/bin/* /usr/local/bin \
 && install -d -o postgres -g postgres /data /var/run/postgresql
COPY haproxy.cfg /etc/haproxy/
COPY patroni.yml /etc/patroni/
COPY --chmod=755 start-etcd start-db start-copy check-db migrate patroni /usr/local/bin/
ENV LANG=C.UTF-8 PATRONICTL_CONFIG_FILE=/etc/patroni/patroni.yml
USER postgres
