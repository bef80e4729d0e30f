#!/bin/sh
# Installs Docker on a machine of the playground, and runs a blog that has a post and an upload.
set -eu
files=$(dirname "$0")
registry=registry.example.com:5000
# shellcheck disable=SC1091 # the file only exists on the machine
. /run/machine
export PATH="$PATH:/usr/sbin:/sbin"
chmod +x "$files"/*/*.sh "$files"/images/*/*.sh

install "$files/docker" /usr/local/bin
install -D -t /usr/local/lib/docker/cli-plugins "$files/docker-compose"
# Docker's package brings iptables, with which swarmd admits its containers in Docker's firewall.
ln -sf usr/lib usr/lib64 "$files/system"
for name in iptables iptables-restore ip6tables ip6tables-restore; do
    printf '%s\n' '#!/bin/sh' "exec /usr/sbin/chroot $files/system /usr/sbin/xtables-nft-multi $name \"\$@\"" \
        > /usr/local/sbin/$name
    chmod +x /usr/local/sbin/$name
done
mkdir -p /var/lib/docker
cat > /usr/local/sbin/start-docker << END
#!/bin/sh
setsid unshare --mount sh $files/dockerd.sh $files/system $files/engine '/run /srv /var/lib/docker' \\
    --cgroup-parent /${SWARMD_CGROUP_PARENT%/*}/docker --registry-mirror http://$registry \\
    --insecure-registry $registry < /dev/null >> /var/log/docker.log 2>&1 &
END
chmod +x /usr/local/sbin/start-docker
start-docker
timeout 120 sh -c 'until docker version > /dev/null 2>&1; do sleep 0.1; done' || { cat /var/log/docker.log; exit 1; }

# Each call gives the tag a new image, as a release of its makers would.
cat > /usr/local/bin/publish-image << END
#!/bin/sh -e
log=\$(docker build --label "released=\$(date +%s%N)" --tag "$registry/library/\$1" \\
    --file "$files/images/\${1%:*}/Dockerfile" $files/images 2>&1) || { echo "\$log"; exit 1; }
docker push --quiet "$registry/library/\$1" > /dev/null
END
chmod +x /usr/local/bin/publish-image
publish-image mariadb:10
publish-image wordpress:6

mkdir /srv/blog
cd /srv/blog
echo 'DB_PASSWORD=example' > .env
cat > compose.yaml << 'END'
services:
  wordpress:
    image: wordpress:6
    restart: always
    depends_on: [db]
    ports: ["80:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD}
    volumes:
      - ./wp-content:/var/www/html/wp-content
  db:
    image: mariadb:10
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: ${DB_PASSWORD}
    volumes:
      - db:/var/lib/mysql
volumes:
  db:
END
docker compose --progress quiet up --detach

install "$files/wordpress/visitor.sh" /usr/local/bin/visit-blog
export URL=http://www.example.com
timeout 120 sh -c 'until visit-blog set-up > /dev/null 2>&1; do sleep 0.5; done' || { docker compose logs; exit 1; }
visit-blog post 'Written on Docker' > /dev/null
visit-blog upload first 'Uploaded to Docker' > /dev/null
echo "Docker Compose runs the blog in /srv/blog on $(hostname), at $URL."
