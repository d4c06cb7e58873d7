"""The manual's recipes, with databases that start as their official images do."""

import itertools
import re
import shlex
from functools import partial

import pytest
import yaml

from proto.databases.dumps import NAMED_DUMPS
from tests.integration.backups.conftest import (
    create_service,
    find_content,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.long.restores.databases import START_SECONDS_MAX, read_recipe
from tests.support import needs
from tests.support.databases import images as official
from tests.support.databases.images import MARIADB, MYSQL_8, MYSQL_9, POSTGRES_15, POSTGRES_18

PASSWORD = 'it\'s a "$ecret" #1'
HASH = "*89DF8EEC9A524A8C112D91F8759ABBCF85DC14E6"  # of the password `hashed`
_NUMBERS = itertools.count(1)
FILE = "/run/secrets/password"
# The recipe of version 0.3, whose dumps must stay restorable.
FORMER_POSTGRES = {
    "swarm.backup.dump": 'pg_dumpall -U "$${POSTGRES_USER:-postgres}" --clean --if-exists',
    "swarm.backup.restore": r"""
        export PGUSER="$${POSTGRES_USER:-postgres}"
        until pg_isready -q -h 127.0.0.1; do sleep 1; done
        sed -E "1,/^ALTER ROLE \"?$$PGUSER\"? /{/^(DROP|CREATE) ROLE (IF EXISTS )?\"?$$PGUSER\"?;/d;}" |
          psql -q -v ON_ERROR_STOP=1 -d postgres
    """,  # noqa: E501 -- as it was published
}
POSTGRES_CHANGES = """
    DROP DATABASE "old one"; DROP ROLE "Former Clerk"; CREATE ROLE later; CREATE DATABASE later;
    ALTER ROLE CURRENT_USER RESET work_mem; INSERT INTO notes (body) VALUES ('later');
"""
MYSQL_CHANGES = """
    DROP DATABASE `old ``one```; DROP TABLE obsolete; DROP USER former; CREATE USER later;
    CREATE DATABASE later; INSERT INTO notes (body) VALUES ('later');
    CREATE VIEW ids AS SELECT id FROM notes;
    CREATE TRIGGER noted BEFORE INSERT ON notes FOR EACH ROW SET @noted = 1;
    SET GLOBAL log_bin_trust_function_creators = 1; CREATE FUNCTION unit() RETURNS int RETURN 1;
"""
MYSQL_CONTENT = """
    SHOW DATABASES; SHOW TABLES; SHOW GRANTS FOR app; SELECT id, sha2(body, 256), unit() FROM notes;
    SELECT user, host FROM mysql.user ORDER BY 1, 2; SELECT trigger_name
    FROM information_schema.triggers WHERE trigger_schema = 'shop';
"""


class Server:
    """A stack with one database on the only node."""

    def __init__(self, cluster, imported, directory):
        self.cluster, self._imported, self._directory = cluster, imported, directory
        self.name = f"case{next(_NUMBERS)}_db"
        self.client = ""

    def swarm(self, *arguments, **options):
        """Run a command."""
        return self.cluster.swarm("m1", *arguments, **options)

    def deploy(self, image, variables, labels, *, script="", **service):
        """Deploy it with the init script of its kind, and a further one."""
        if image not in self._imported:
            self.swarm(*official.write_image(image, archive := self._directory / "image.tar"))
            archive.unlink()
            self._imported.add(image)
        (scripts := self._directory / "init").mkdir(exist_ok=True)
        (scripts / "1.sql").write_text((official.ENTRYPOINTS / f"{image.user}.sql").read_text())
        (scripts / "2.sh").write_text(script)
        (self._directory / "password").write_text(f"{PASSWORD}\n")
        (self._directory / "user").write_text("Shop-Owner\n")
        service = {
            "image": image.name,
            "environment": {name: text.replace("$", "$$") for name, text in variables.items()},
            "volumes": [f"db:{image.volume}", f"{scripts}:/docker-entrypoint-initdb.d:ro"],
            "secrets": ["password", "user"],
            "stop_grace_period": "60s",
        } | service
        stack = {
            "services": {"db": service},
            "volumes": {"db": {"labels": labels}},
            "secrets": {name: {"file": f"./{name}"} for name in service["secrets"]},
        }
        (file := self._directory / "stack.yml").write_text(yaml.safe_dump(stack))
        self.swarm(
            "stack", "deploy", "--resolve-image=never", "--detach", "-c", file, self.name[:-3]
        )

    def run(self, script, data="", *, check=True):
        """Run a shell script in the task."""
        return self.swarm("exec", "-i", self.name, "sh", "-c", script, data=data, check=check)

    def query(self, sql):
        """Return the output of statements."""
        return self.run(self.client, sql).stdout

    def wait_until_ready(self):
        """Wait for the server that follows the temporary one."""
        listens = "grep -qE ':(1538|0CEA) 0+:0000 0A' /proc/net/tcp /proc/net/tcp6"
        try:
            wait_for(lambda: list_running(self.cluster, self.name), "it runs", START_SECONDS_MAX)
            self.run(f"until {listens}; do sleep 0.2; done")
            wait_for(lambda: not self.run(self.client, check=False).returncode, "it responds")
        except AssertionError as error:
            done = self.swarm("service", "logs", "--tail", "40", self.name, check=False)
            error.add_note(done.stdout + done.stderr)
            raise

    def use_postgres(self, user="postgres", database="postgres"):
        """Sign in to PostgreSQL from now on."""
        self.client = (
            f"export PGUSER={user} PGPASSWORD={shlex.quote(PASSWORD)}; "
            f"psql -XqtAw -v ON_ERROR_STOP=1 -d {database}"
        )
        self.wait_until_ready()

    def use_mysql(self, user="root", password=PASSWORD):
        """Sign in to MariaDB or MySQL from now on."""
        self.client = f"MYSQL_PWD={shlex.quote(password)} mysql -N -u{user} shop"
        self.wait_until_ready()

    def dump_postgres(self):
        """Return all that PostgreSQL has, without what differs between dumps or versions."""
        text = self.run(f"{self.client.partition('psql')[0]} pg_dumpall -w").stdout
        return [line for line in text.splitlines() if not re.match(r"--|\\(un)?restrict|$", line)]

    def drill(self):
        """Restore a copy, and check it."""
        assert "its check has passed" in self.swarm("backup-target", "drill", self.name).stdout

    def restore(self):
        """Add a row, and restore the volume in place."""
        self.query("INSERT INTO notes (body) VALUES ('a mistake');")
        self.swarm("volume", "restore", self.name)
        self.wait_until_ready()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A node with a target, and the images that it has."""
    needs.root()
    with run_cluster("images", 1, 0) as cluster:
        set_directory_target(cluster, tmp_path_factory.mktemp("target"))
        yield cluster, set()


@pytest.fixture
def server(site, tmp_path):
    """A database that is not deployed yet."""
    server = Server(*site, tmp_path)
    yield server
    server.swarm("stack", "rm", server.name[:-3])


def read_labels(kind):
    """Return a database's recipes for dumps and for checks."""
    return read_recipe(kind) | read_recipe(kind, "backup-drills")


def name_case(value):
    """Return the ID of a parameter."""
    return "+".join(value) if isinstance(value, dict) else getattr(value, "name", None)


@pytest.mark.parametrize(
    ("image", "variables", "login"),
    [
        (POSTGRES_15, {"POSTGRES_PASSWORD": PASSWORD}, ("postgres", "postgres")),
        (
            POSTGRES_18,
            {"POSTGRES_USER": "shop", "POSTGRES_DB": "postgres", "POSTGRES_PASSWORD": PASSWORD},
            ("shop", "postgres"),
        ),
        (
            POSTGRES_18,
            {
                "POSTGRES_USER_FILE": "/run/secrets/user",
                "POSTGRES_PASSWORD_FILE": FILE,
                "POSTGRES_INITDB_ARGS": "--auth=scram-sha-256",
            },
            ("Shop-Owner", "Shop-Owner"),
        ),
    ],
    ids=name_case,
)
def test_postgres_comes_back_exactly_despite_init_scripts(server, image, variables, login):
    """What was dropped stays away, and what a script has written to the configuration is there."""
    script = """
        echo 'max_connections = 77' >>$PGDATA/postgresql.conf
        mkdir $PGDATA/extra
        run_sql -c "CREATE TABLESPACE extra OWNER app LOCATION '$PGDATA/extra'"
    """
    server.deploy(image, variables, read_labels("postgres"), script=script)
    server.use_postgres(*login)
    server.query(POSTGRES_CHANGES)
    content = server.dump_postgres()
    server.swarm("volume", "backup", server.name)
    server.drill()
    server.restore()
    assert server.dump_postgres() == content
    assert server.query("SHOW max_connections") == "77\n"


def test_dump_of_the_former_recipe_is_restored_into_postgres_18(server):
    """The corrected label counts although no task has started with it."""
    variables = {"POSTGRES_PASSWORD": PASSWORD}
    server.deploy(POSTGRES_15, variables, FORMER_POSTGRES)
    server.use_postgres()
    server.query(POSTGRES_CHANGES)
    server.swarm("volume", "backup", server.name)
    done = server.swarm("volume", "restore", server.name, check=False)
    assert "cannot drop a template database" in done.stderr

    server.swarm("service", "scale", f"{server.name}=0")
    consent = {"replicas": 0, "labels": {"swarm.accept": "upgrade-database"}}
    server.deploy(POSTGRES_18, variables, read_labels("postgres"), deploy=consent)
    restore = partial(server.swarm, "volume", "restore", server.name, check=False)
    assert "is being upgraded" in restore().stderr
    wait_for(lambda: restore().returncode == 0, "the dump is restored", START_SECONDS_MAX)
    server.swarm("service", "scale", f"{server.name}=1")
    server.wait_until_ready()
    assert server.query("SELECT body FROM notes ORDER BY id") == "from the script\nlater\n"
    assert server.query("SHOW server_version").startswith("18.")


@pytest.mark.parametrize(
    ("image", "variables"),
    [
        (MARIADB, {"MARIADB_ROOT_PASSWORD": PASSWORD, "MYSQL_ROOT_PASSWORD": "unused"}),
        (MARIADB, {"MARIADB_ROOT_PASSWORD_FILE": FILE, "MARIADB_ROOT_HOST": "localhost"}),
        (MARIADB, {"MYSQL_ROOT_PASSWORD": PASSWORD}),
        (MARIADB, {"MYSQL_ROOT_PASSWORD_FILE": FILE}),
        (MARIADB, {"MARIADB_ALLOW_EMPTY_ROOT_PASSWORD": "1"}),
        (MYSQL_8, {"MYSQL_ROOT_PASSWORD": PASSWORD, "MYSQL_ROOT_HOST": "localhost"}),
        (MYSQL_8, {"MYSQL_ALLOW_EMPTY_PASSWORD": "1"}),
        (MYSQL_9, {"MYSQL_ROOT_PASSWORD_FILE": FILE}),
    ],
    ids=name_case,
)
def test_mysql_comes_back_exactly_with_each_password_variable(server, image, variables):
    """One row is larger in the dump than the server accepts by default."""
    kind = "mariadb" if image is MARIADB else "mysql"
    server.deploy(image, variables | {"MYSQL_DATABASE": "shop"}, read_labels(kind))
    server.use_mysql(password="" if "EMPTY" in "".join(variables) else PASSWORD)
    server.query(MYSQL_CHANGES)
    is_thorough = any(name.endswith("_HOST") for name in variables) or image is MYSQL_9
    if is_thorough:
        server.query(
            "INSERT INTO notes (body) VALUES (repeat(char(0), @@max_allowed_packet * 0.6));"
        )
    content = server.query(MYSQL_CONTENT)
    server.swarm("volume", "backup", server.name)
    if is_thorough:
        server.drill()
    server.restore()
    assert server.query(MYSQL_CONTENT) == content
    assert (
        server.run("MYSQL_PWD=secret mysql -Nuapp -e 'SELECT min(id) FROM shop.notes'").stdout
        == "1\n"
    )
    if image is MARIADB:
        server.run("mariadb --defaults-extra-file=/var/lib/mysql/.my-healthcheck.cnf -e 'DO 1'")


@pytest.mark.parametrize(
    ("image", "variables"),
    [
        (MARIADB, {"MARIADB_RANDOM_ROOT_PASSWORD": "1", "MYSQL_PASSWORD": PASSWORD}),
        (MARIADB, {"MARIADB_ROOT_PASSWORD_HASH": HASH, "MARIADB_PASSWORD_FILE": FILE}),
        (MYSQL_8, {"MYSQL_RANDOM_ROOT_PASSWORD": "1", "MYSQL_PASSWORD_FILE": FILE}),
        (MYSQL_9, {"MYSQL_RANDOM_ROOT_PASSWORD": "1", "MYSQL_PASSWORD": PASSWORD}),
    ],
    ids=name_case,
)
def test_one_database_comes_back_without_the_password_of_root(server, image, variables):
    """A dump fails if it could not be restored."""
    variables = variables | {"MYSQL_DATABASE": "shop", "MYSQL_USER": "shop"}
    script = """
        echo 'CREATE VIEW of_root AS SELECT 1; CREATE PROCEDURE of_root() DO 1' | run_sql
        printf %s "$MYSQL_ROOT_PASSWORD" >/tmp/generated
    """
    server.deploy(image, variables, read_recipe("mysql-database"), script=script)
    server.use_mysql("shop")
    done = server.swarm("volume", "backup", server.name, check=False)
    assert "only root can restore what root@localhost has defined" in done.stderr
    root = NAMED_DUMPS["mariadb" if image is MARIADB else "mysql"].dump
    done = server.run(root, check=False)
    assert (done.returncode, "use the dump mysql-database" in done.stderr) == (1, True)

    is_hashed = "MARIADB_ROOT_PASSWORD_HASH" in variables
    password = "hashed" if is_hashed else "$(cat /tmp/generated)"
    server.run(
        f"MYSQL_PWD={password} mysql -uroot shop", "DROP VIEW of_root; DROP PROCEDURE of_root"
    )
    server.query("""
        CREATE VIEW own AS SELECT 1; INSERT INTO notes (body) VALUES ('later');
        SET foreign_key_checks = 0; DROP TABLE obsolete; CREATE PROCEDURE nothing() DO 1;
    """)
    server.swarm("volume", "backup", server.name)
    server.restore()
    found = server.query("CALL nothing(); SHOW TABLES; SELECT body FROM notes ORDER BY id;")
    assert found.splitlines() == ["notes", "own", "from the script", "later"]


@pytest.mark.parametrize(
    ("image", "kind"), [(POSTGRES_18, "postgres"), (MARIADB, "mariadb")], ids=name_case
)
def test_dump_waits_until_the_init_scripts_have_run(server, image, kind):
    """The last script goes on only when the dump waits, and is gone before the restore."""
    script = """
        touch /tmp/initializing
        until busybox ps | grep -q '[t]imeout 600'; do usleep 200000; done
        echo "INSERT INTO notes (body) VALUES ('last');" | run_sql
    """
    variables = {"POSTGRES_PASSWORD": PASSWORD, "MYSQL_ROOT_PASSWORD": PASSWORD}
    variables |= {"MYSQL_DATABASE": "shop"}
    server.deploy(image, variables, read_recipe(kind), script=script)
    wait_for(lambda: list_running(server.cluster, server.name), "it runs")
    server.run("until test -e /tmp/initializing; do sleep 0.2; done")
    server.swarm("volume", "backup", server.name)
    server.deploy(image, variables, read_recipe(kind))
    server.use_postgres() if kind == "postgres" else server.use_mysql()
    server.restore()
    assert server.query("SELECT body FROM notes ORDER BY id;") == "from the script\nlast\n"


@pytest.mark.parametrize(
    ("image", "kind"), [(POSTGRES_18, "postgres"), (MYSQL_8, "mysql")], ids=name_case
)
def test_pause_keeps_all_confirmed_rows_of_a_busy_server(server, image, kind):
    """The check passes for the copy, and fails once a page is corrupt."""
    variables = {"POSTGRES_PASSWORD": PASSWORD, "MYSQL_ROOT_PASSWORD": PASSWORD}
    server.deploy(image, variables | {"MYSQL_DATABASE": "shop"}, read_recipe(kind, "backup-drills"))
    server.use_postgres() if kind == "postgres" else server.use_mysql()
    sleep = "pg_sleep" if kind == "postgres" else "sleep"
    insert = f"INSERT INTO notes (body) VALUES (repeat('x', 500)); SELECT {sleep}(0.02);"
    server.run(f"yes {shlex.quote(insert)} 2>&- | ({server.client}) >/dev/null 2>&1 &")

    def count_rows():
        return int(server.query("SELECT count(*) FROM notes;"))

    confirmed = wait_for(lambda: (rows := count_rows()) > 100 and rows, "it is busy")
    server.swarm("volume", "backup", server.name)
    afterwards = count_rows()
    server.drill()
    server.restore()
    assert confirmed <= count_rows() <= afterwards

    if kind == "mysql":
        server.swarm("service", "scale", f"{server.name}=0")
        with (find_content(server.cluster, "m1", server.name) / "shop/notes.ibd").open(
            "r+b"
        ) as file:
            file.seek(5 * 16384 + 100)
            file.write(b"\x55" * 3000)
        server.swarm("volume", "backup", server.name)
        done = server.swarm("backup-target", "drill", server.name, check=False)
        assert "the check command has exited with" in done.stderr


def test_health_check_may_fail_while_the_restore_command_runs(site):
    """A check may query a database that the command has dropped for now."""
    cluster, _ = site
    check = "test ! -e /tmp/dropped || { echo >>/tmp/dropped; false; }"
    restore = "touch /tmp/dropped; until test $(wc -l </tmp/dropped) -gt 3; do sleep 0.2; done"
    create_service(
        *(cluster, "checked", "m1", "", "--health-cmd", check, "--health-retries", "1"),
        *("--health-interval", "200ms"),
        labels=("swarm.backup.dump=echo rows", f"swarm.backup.restore={restore}; cat >/data/rows"),
    )
    cluster.swarm("m1", "volume", "backup", "checked")
    cluster.swarm("m1", "volume", "restore", "checked")
    assert (find_content(cluster, "m1", "checked") / "rows").read_text() == "rows\n"
