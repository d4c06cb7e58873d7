"""A project that was written for `docker compose up`, deployed from git in the browser."""

import re

import pytest
from playwright.sync_api import expect

from lab.switch import CLIENT_ADDRESS
from tests.integration.cluster.conftest import _eventually
from tests.long.application.images import make_image
from tests.support.gitserver import run_git_server
from tests.ui.test_applications import fill_application, step
from tests.ui.test_pages import faults_of

pytestmark = pytest.mark.integration

TOKEN, PASSWORD, HOME = "opensesame", "correct-horse-battery", "/Stacks/shop"
COMPOSE = """\
x-app: &app
  build: ./app
  env_file: .env
  environment:
    DATABASE_URL: postgres://shop:${DB_PASSWORD}@shop-db:5432/postgres
  depends_on:
    migrate: {condition: service_completed_successfully}

services:
  nginx:
    image: nginx:1
    ports: ["80:80"]
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
      - ./static:/srv/static:ro
    depends_on: [app]
  app:
    <<: *app
    restart: unless-stopped
  worker:
    <<: *app
    command: sh -c 'while sleep 1; do psql "$$DATABASE_URL" -qc "UPDATE orders SET sent = 1"; done'
  migrate:
    <<: *app
    command: sh -c 'psql "$$DATABASE_URL" -v ON_ERROR_STOP=1 -f /schema.sql'
    restart: "no"
    depends_on:
      db: {condition: service_healthy}
  db:
    image: postgres:15
    container_name: shop-db
    shm_size: 128mb
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes: ["./data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, retries: 30}
"""
NGINX = """\
user nginx;
events {}
http {
  access_log off;
  server {
    location / { proxy_pass http://app:8000; }
    location /static/ { root /srv; }
    location /version { return 200 "first"; }
  }
}
"""
PROJECT = {
    "docker-compose.yml": COMPOSE,
    "docker-compose.override.yml": "services: {db: {ports: ['5432:5432']}}\n",
    ".gitignore": ".env\ndata\n",
    ".env": "TITLE=Laptop\nDB_PASSWORD=laptop\n",
    ".env.example": "TITLE=My shop\nDB_PASSWORD=\n",
    "nginx.conf": NGINX,
    "static/logo.txt": "a large picture",
    "app/Dockerfile": """\
FROM psql:15
COPY schema.sql /
COPY --chmod=755 order /www/cgi-bin/index.cgi
EXPOSE 8000
CMD ["busybox", "httpd", "-f", "-p", "8000", "-h", "/www"]
""",
    "app/schema.sql": """\
CREATE TABLE IF NOT EXISTS orders (sent int);
CREATE TABLE IF NOT EXISTS migrations ();
INSERT INTO migrations DEFAULT VALUES;
""",
    "app/order": """\
#!/bin/sh
ask() { psql "$DATABASE_URL" -qAtc "$1"; }
ask "INSERT INTO orders VALUES (0)"
printf 'Content-Type: text/plain\\r\\n\\r\\n'
echo "$TITLE: $(ask 'SELECT count(*) FROM migrations') migration," \\
  "$(ask 'SELECT sum(sent) FROM orders') sent"
""",
}
# As the official image does, it starts as root, and hands the folder to its own user.
POSTGRES = """\
#!/bin/sh -e
export PGDATA=/var/lib/postgresql/data
if [ "$(busybox id -u)" = 0 ]; then
  busybox chown postgres $PGDATA
  exec busybox su -p postgres -c "PATH=$PATH exec /start"
fi
if [ ! -e $PGDATA/PG_VERSION ]; then
  echo "$POSTGRES_PASSWORD" | initdb -U "$POSTGRES_USER" --pwfile=/dev/stdin --locale=C -N
  echo "host all all all scram-sha-256" >>$PGDATA/pg_hba.conf
fi
exec postgres -h '*' -k /tmp
"""
IMAGES = {
    "postgres:15": ("postgresql-15", POSTGRES),
    "psql:15": ("postgresql-client-15", "#!/bin/sh\nexec psql\n"),
    "nginx:1": ("nginx", "#!/bin/sh\nexec nginx -e stderr -g 'daemon off;'\n"),
}


@pytest.fixture
def repository(site):
    """The private repository. Images from Debian's packages stand in for those of Docker Hub."""
    lab = site.cluster.lab
    for collection in ("/Stacks", HOME):
        site.swarm("collection", "create", collection)
    for name, (package, start) in IMAGES.items():
        make_image(
            archive := lab.data / "image.tar",
            (package,),
            programs={"start": start},
            users={"postgres": 999, "nginx": 101},
            homes={"var/lib/nginx": "nginx"},
        )
        path = "ENV PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/bin"
        site.swarm("image", "import", "-c", path, "-c", 'CMD ["/start"]', str(archive), name)
        site.swarm("image", "move", "--collection", HOME, name)
        site.swarm("image", "publish", "--collection", HOME, name)
    with run_git_server(lab.data / "git", CLIENT_ADDRESS, 8090, lab.switch().enter) as server:
        made = server.create("shop.git", TOKEN)
        made.track_in_lfs("static/*")
        made.commit(PROJECT, message="Works on my laptop")
        yield made


def await_text(page, path, pattern):
    """Load a page of the shop until it matches."""

    def load():
        page.goto(f"https://shop.test{path}")
        return re.search(pattern, page.locator("body").inner_text())

    return _eventually(load, what=pattern)


def test_laptop_project_runs_at_the_first_attempt(site, repository, admin):
    """Then a commit changes only nginx.conf, and the orders outlive the database's task."""
    site.swarm("proxy", "enable")
    values = {"Repository": repository.url.removesuffix(".git"), "Access token": TOKEN}
    fill_application(admin, "Git repository", values | {"Host name": "shop.test"})
    admin.button("Review and create").click()
    expect(admin.dialog).to_contain_text("Opens port *:5432->5432/tcp to everyone")
    faults = faults_of(admin, "review-questions")
    answers = {"DB_PASSWORD": PASSWORD, "TITLE": 'The "$5" shop'}
    admin.fill(answers | {"Leave out docker-compose.override.yml": True})
    admin.dialog.get_by_role("button", name="Review again").click()
    expect(admin.dialog).to_contain_text("DB_PASSWORD (secret)")
    expect(admin.dialog).not_to_contain_text("Opens port")
    for text in ("./nginx.conf: read-only files", "./data: new volume", "Serves shop.test:80"):
        expect(admin.dialog).to_contain_text(text)
    faults += faults_of(admin, "review-ready")
    assert "--compose-file docker-compose.yml --compose" in admin.submit()
    expect(step(admin, "Address")).to_contain_text("Live", timeout=180_000)
    expect(step(admin, "Services")).to_contain_text("Running")
    faults += faults_of(admin, "review-deployed")
    assert [row["State"] for row in site.get("/stacks/v1/shop/deployments")] == ["deployed"]

    with admin.page.expect_popup() as popup:
        admin.link("shop.test").click()
    shop, orders = popup.value, r'The "\$5" shop: {} migration, ([1-9]\d*) sent'
    sent = int(await_text(shop, "/", orders.format(1))[1])
    await_text(shop, "/static/logo.txt", "^a large picture$")
    for path in ("/services", "/stacks/v1/shop/revisions/1", "/stacks/v1/shop/deployments/1"):
        assert PASSWORD not in repr(site.get(path))

    site.swarm("stack", "follow", "shop", "--interval=1s")
    repository.commit({"nginx.conf": NGINX.replace("first", "second")})
    await_text(shop, "/version", "second")
    site.swarm("service", "update", "--force", "shop_db")
    # As under Compose, each deployment runs the migration once.
    assert int(await_text(shop, "/", orders.format(2))[1]) >= sent
    assert faults == []
