FROM packages:galera
RUN install -d -o server -g server /var/lib/mysql /run/mysqld && ln -s gawk /usr/bin/awk
COPY galera/my.cnf /etc/mysql/
COPY galera/entrypoint.sh /usr/local/bin/
USER server
VOLUME /var/lib/mysql
ENTRYPOINT ["entrypoint.sh"]
CMD ["mariadbd"]
