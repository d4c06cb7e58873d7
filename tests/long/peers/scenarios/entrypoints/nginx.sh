#!/bin/busybox sh
# Behaves like the entrypoint of the official image `nginx`, which skips what it cannot write.
set -e
default=/etc/nginx/conf.d/default.conf
[ ! -f $default ] || touch $default || echo "cannot modify $default"
for template in /etc/nginx/templates/*.template; do
  [ -f "$template" ] && [ -w /etc/nginx/conf.d ] || continue
  defined=$(env | sed 's/=.*//; s/.*/${&}/')
  envsubst "$defined" <"$template" >"/etc/nginx/conf.d/$(basename "$template" .template)"
done
mkdir -p /var/lib/nginx /var/log/nginx
exec nginx -g 'daemon off;'
