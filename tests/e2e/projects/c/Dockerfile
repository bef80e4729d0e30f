FROM c-sdk:1 AS build
WORKDIR /src
COPY . .
RUN make -j2 && make install DESTDIR=/out

FROM c-runtime:1
COPY --from=build /out/ /
USER www-data
EXPOSE 8080
CMD ["shop"]
