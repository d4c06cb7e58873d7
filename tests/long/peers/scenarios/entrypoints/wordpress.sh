#!/bin/busybox sh
# Behaves like the entrypoint of the official image `wordpress`, with PHP's own web server.
set -eo pipefail
if [ ! -e index.php ] && [ ! -e wp-includes/version.php ]; then
  [ "$(stat -c %u:%g .)" != 0:0 ] || chown www-data:www-data .
  for path in $(cd /usr/src/wordpress && echo wp-content/*/*); do
    [ ! -e "$path" ] || rm -r "/usr/src/wordpress/$path"
  done
  tar -c -C /usr/src/wordpress . | tar -x
fi
if [ ! -s wp-config.php ]; then
  cat >wp-config.php <<END
<?php
foreach (['NAME', 'USER', 'PASSWORD', 'HOST'] as \$key) define("DB_\$key", getenv("WORDPRESS_DB_\$key"));
define('AUTH_KEY', '$(head -c 32 /dev/urandom | md5sum | cut -c -32)');
define('WP_HOME', 'http://localhost');
define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
\$table_prefix = 'wp_';
defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
END
  chown www-data:www-data wp-config.php || true
fi
exec su -p www-data -c 'exec php8.2 -S 0.0.0.0:80'
