FROM packages:postgres
ENV PGDATA=/var/lib/postgresql/data
COPY postgres/entrypoint.sh /usr/local/bin/
RUN install -d -o server -g server "$PGDATA" /var/run/postgresql && ln -s /usr/lib/postgresql/*/bin/* /usr/local/bin/
VOLUME /var/lib/postgresql/data
EXPOSE 5432
STOPSIGNAL SIGINT
ENTRYPOINT ["entrypoint.sh"]
CMD ["postgres", "--listen_addresses=*", "--jit=off"]
