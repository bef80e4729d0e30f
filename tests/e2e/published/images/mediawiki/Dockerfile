FROM packages:mediawiki
ENV PHP_INI_SCAN_DIR=/usr/local/etc/php/conf.d
COPY set-up-php.sh mediawiki/entrypoint.sh /usr/local/bin/
RUN set-up-php.sh && rmdir /var/www/html && ln -s /usr/share/mediawiki /var/www/html
WORKDIR /var/www/html
RUN rm images LocalSettings.php && mkdir images
VOLUME /var/www/html/images
EXPOSE 80
STOPSIGNAL SIGWINCH
ENTRYPOINT ["entrypoint.sh"]
CMD ["apache2", "-DFOREGROUND"]
