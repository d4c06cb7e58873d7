# Compose projects with real programs, which are used before they move; see ../test_used_project.py.
#
#   services, files  the project's services, and its other files by their paths
#   later            files that are added after the first use
#   edit             a file, a text in it, and the text that replaces it
#   inside           the service in which the next two run
#   use              shell commands that store the word in $WORD
#   probe            shell commands that print the report, and fail until the project is ready
#   changes          further steps by their names: `down` with volumes, other `services`, `use` and `probe`
#   refused          why only an administrator can deploy it
nginx:
  services:
    web:
      image: nginx:1
      ports: ["8081:80"]
      environment: {GREETING: hello}
      volumes: ["./templates:/etc/nginx/templates", "./conf.d:/etc/nginx/conf.d", "./html:/www", "./uploads:/uploads"]
  files:
    html/index.html: "page\n"
    templates/site.conf.template: |
      server {
        root /www;
        location /greeting { return 200 "${GREETING} original $uri\n"; }
        location /uploads { root /; dav_methods PUT; }
      }
  edit: [templates/site.conf.template, original, edited]
  inside: web
  use: |
    chown nginx /uploads
    printf 'PUT /uploads/%s HTTP/1.0\r\nContent-Length: 3\r\n\r\nup\n' $WORD | nc 127.0.0.1 80 | grep Created
    echo $WORD > /www/$WORD.html
  probe: |
    wget -qO- 127.0.0.1/ 127.0.0.1/greeting
    stat -c '%n %u %a' /uploads /uploads/*; ls /www /etc/nginx/conf.d
redis:
  services:
    cache:
      image: redis:7
      command: redis-server /data/redis.conf
      volumes: ["./data:/data", "./redis.conf:/data/redis.conf"]
  files:
    redis.conf: "appendonly yes\ndbfilename original.rdb\n"
  edit: [redis.conf, original, edited]
  inside: cache
  use: redis-cli -e rpush words $WORD
  probe: |
    redis-cli -e lrange words 0 -1; redis-cli -e config get dbfilename
    stat -c '%n %u %a' /data/appendonlydir /data/redis.conf
postgres:
  services:
    db:
      image: postgres:15
      environment: {POSTGRES_PASSWORD: sesame}
      volumes: ["./pgdata:/var/lib/postgresql/data", "./init:/docker-entrypoint-initdb.d"]
      healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, retries: 200}
  files:
    init/schema.sql: "CREATE TABLE words (word text); INSERT INTO words VALUES ('seed');"
  later:  # initdb needs an empty folder.
    pg_hba.conf: "host all all all scram-sha-256\nlocal original all reject\n"
    compose.override.yaml: 'services: {db: {volumes: ["./pg_hba.conf:/var/lib/postgresql/data/pg_hba.conf"]}}'
  edit: [pg_hba.conf, original, edited]
  inside: db
  use: PGPASSWORD=sesame psql -h db -U postgres -c "INSERT INTO words VALUES ('$WORD')"
  probe: |
    PGPASSWORD=sesame psql -h db -U postgres -Atc 'TABLE words; SELECT database FROM pg_hba_file_rules'
    stat -c '%n %u %a' $PGDATA $PGDATA/PG_VERSION $PGDATA/pg_hba.conf
mosquitto:
  services:
    broker:
      image: mosquitto:2
      restart: unless-stopped
      ports: ["1883:1883"]
      volumes: ["./mosquitto/config:/mosquitto/config", "./mosquitto/data:/mosquitto/data", "./mosquitto/log:/mosquitto/log"]
  files:
    mosquitto/config/mosquitto.conf: |
      listener 1883
      allow_anonymous true
      persistence true
      persistence_location /mosquitto/data/
      log_dest file /mosquitto/log/mosquitto.log
      # original
  edit: [mosquitto/config/mosquitto.conf, original, edited]
  inside: broker
  use: |
    mosquitto_pub -h broker -q 1 -r -t words/$WORD -m $WORD
    touch /mosquitto/config/passwd; mosquitto_passwd -b /mosquitto/config/passwd $WORD sesame
  probe: |
    cd /mosquitto
    mosquitto_sub -h broker -t 'words/#' -C $(wc -l < config/passwd) -W 5 > /tmp/words; sort /tmp/words
    cut -d: -f1 config/passwd; tail -n 1 config/mosquitto.conf; stat -c '%n %u %a' data log/* config/*.conf
wordpress: &wordpress
  services:
    db: &mariadb
      image: mariadb:10
      environment: {MYSQL_ROOT_PASSWORD: sesame, MYSQL_DATABASE: wp, MYSQL_USER: wp, MYSQL_PASSWORD: sesame}
      volumes: ["./db:/var/lib/mysql"]
    web: &web
      image: wordpress:6
      restart: always
      depends_on: [db]
      ports: ["8082:80"]
      environment: {WORDPRESS_DB_HOST: db, WORDPRESS_DB_NAME: wp, WORDPRESS_DB_USER: wp, WORDPRESS_DB_PASSWORD: sesame}
      volumes: ["./wp-content:/var/www/html/wp-content", "./use.php:/use.php:ro"]
  files:
    wp-content/themes/own/style.css: "/* Theme Name: Own */"
    wp-content/themes/own/index.php: &theme |
      original <?php while (have_posts()) { the_post(); the_title('', "\n"); }
    use.php: &use |
      <?php
      define('WP_INSTALLING', true);
      function wp_new_blog_notification() {}
      require '/var/www/html/wp-load.php';
      require ABSPATH . 'wp-admin/includes/upgrade.php';
      is_blog_installed() || wp_install('Blog', 'admin', 'admin@example.com', false, '', 'sesame');
      switch_theme('own');
      for ($data = '', $i = 0; $i < $argv[2]; $i++) $data .= md5("$argv[1]$i", true);
      $upload = wp_upload_bits("$argv[1].txt", null, $data, '2020/01');
      if ($upload['error']) throw new Exception($upload['error']);
      wp_insert_post(['post_title' => $argv[1], 'post_status' => 'publish']);
  edit: [wp-content/themes/own/index.php, original, edited]
  inside: web
  use: |  # The first upload has 20 MB, and cannot be compressed.
    wget -qO /dev/null localhost/wp-admin/install.php
    su -p www-data -c "php8.2 /use.php $WORD $([ $WORD = first ] && echo 1250000 || echo 1)"
  probe: |
    wget -qO /tmp/page localhost; sort /tmp/page
    cd wp-content; md5sum uploads/2020/01/*; stat -c '%n %u %a' . uploads uploads/2020/01/*; ls plugins
wordpress-whole:
  <<: *wordpress
  services:
    db: *mariadb
    web:
      <<: *web
      ports: ["8083:80"]
      volumes: ["./wordpress:/var/www/html", "./theme:/var/www/html/wp-content/themes/own", "./use.php:/use.php:ro"]
  files:
    theme/style.css: "/* Theme Name: Own */"
    theme/index.php: *theme
    use.php: *use
  edit: [theme/index.php, original, edited]
traefik:
  services:
    proxy:
      image: traefik:3
      command:
        - --entrypoints.web.address=:80
        - --providers.docker.exposedbydefault=false
        - --global.checknewversion=false
        - --accesslog.filepath=/logs/access.log
      ports: ["8084:80"]
      volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro", "./logs:/logs"]
    site:
      image: busybox:1
      volumes: ["./html:/www"]
      labels:
        traefik.enable: "true"
        traefik.http.routers.site.rule: Host(`proxy`)
        traefik.http.services.site.loadbalancer.server.port: "80"
  files:
    html/index.html: "original\n"
  edit: [html/index.html, original, edited]
  inside: proxy
  use: wget -qO- proxy/?word=$WORD
  probe: wget -qO- proxy; grep -o 'word=[a-z]* HTTP/1.1" 200' /logs/access.log
  refused: host.access
slow:
  services:
    api:  # It is unhealthy for a while before it answers.
      image: busybox:1
      command: sh -c 'sleep 20; exec httpd -f -h /www'
      healthcheck: {test: wget -qO- 127.0.0.1, interval: 2s, retries: 2}
      volumes: ["./site:/www", "./state:/state"]
  files:
    site/index.html: "original\n"
  edit: [site/index.html, original, edited]
  inside: api
  use: wget -qO- api && echo $WORD >> /state/words
  probe: wget -qO- api; cat /state/words
folders:
  services:
    app: {image: "busybox:1", volumes: ["./site:/www", "./data/rows:/rows"]}
  files:
    site/index.html: "original\n"
  edit: [site/index.html, original, edited]
  inside: app
  use: mkdir -p /www/uploads; echo $WORD >> /www/uploads/words; echo $WORD >> /rows/words
  probe: wget -qO- app app/uploads/words; cat /rows/words
  changes:
    nested:
      services:
        files: {image: "busybox:1", volumes: ["./site/uploads:/www:ro"]}
        backup: {image: "busybox:1", volumes: ["./data:/www:ro"]}
      probe: wget -qO- app/uploads/words files/words backup/rows/words
    widened:
      down: true
      services:
        backup: {image: "busybox:1", volumes: [".:/www:ro"]}
      probe: &all wget -qO- files/words backup/site/index.html backup/site/uploads/words backup/data/rows/words
    read-only:
      down: true
      services:
        app: {image: "busybox:1", volumes: ["./site:/www:ro", "./data/rows:/rows"]}
      use: echo $WORD >> /rows/words
      probe: *all
    narrowed:
      services:
        app: {image: "busybox:1", volumes: ["./site/uploads:/www/uploads", "./data/rows:/rows"]}
      probe: *all
