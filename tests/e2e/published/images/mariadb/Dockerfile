FROM packages:mariadb
RUN install -d -o server -g server /var/lib/mysql /run/mysqld \
    && printf '%s\n' '[mariadbd]' skip-name-resolve '!includedir /etc/mysql/conf.d/' >/etc/mysql/my.cnf
COPY mariadb/entrypoint.sh /usr/local/bin/
VOLUME /var/lib/mysql
EXPOSE 3306
ENTRYPOINT ["entrypoint.sh"]
CMD ["mariadbd"]
