CFLAGS = -O2 -Wall -Ivendor

shop: shop.o vendor/greeting.o

install: shop
	install -D -s shop $(DESTDIR)/usr/local/bin/shop
