FROM packages:wordpress
ENV PHP_INI_SCAN_DIR=/usr/local/etc/php/conf.d
COPY set-up-php.sh wordpress/entrypoint.sh /usr/local/bin/
# Debian links to a list of certificates that only an installation creates.
RUN set-up-php.sh && touch /etc/ssl/certs/ca-certificates.crt
COPY wordpress/wp-config.php /usr/share/wordpress/
WORKDIR /var/www/html
VOLUME /var/www/html
EXPOSE 80
STOPSIGNAL SIGWINCH
ENTRYPOINT ["entrypoint.sh"]
CMD ["apache2", "-DFOREGROUND"]
