"""A stack with PostgreSQL and a client that records each acknowledged commit."""

import itertools
import json
import shlex

import yaml

from tests.integration.backups.conftest import list_running, wait_for
from tests.support.databases.images import POSTGRES_15, POSTGRES_18, write_image

SECONDS_MAX = 300
FIRST = 'it\'s the "f1rst" \\one'
INIT_SCRIPT = "/docker-entrypoint-initdb.d/schema.sql"
_NUMBERS = itertools.count(1)
_SCHEMA = """
    CREATE TABLE ledger (id serial PRIMARY KEY, note text UNIQUE);
    ALTER TABLE ledger ALTER note SET (n_distinct = -1);
    CREATE ROLE clerk LOGIN PASSWORD 'clerk';
    CREATE DATABASE "odd one=1" OWNER clerk;
    SELECT lo_from_bytea(7, 'large');
"""
# The server is asked for the password, since it trusts only its own loopback.
_CLIENT = """trap exit TERM
while sleep 0.05; do
  psql -XqtAw -c 'INSERT INTO ledger (note) VALUES (gen_random_uuid()) RETURNING note' \
    >>/record/commits 2>>/record/errors
done"""


def import_images(cluster, directory, *hosts):
    """Give hosts both versions, also under tags that name no version."""
    for image, alias in ((POSTGRES_15, "own:old"), (POSTGRES_18, "own:new")):
        command = write_image(image, archive := directory / "image.tar")
        for host in hosts:
            cluster.swarm(host, *command)
            cluster.swarm(host, "image", "tag", image.name, alias)
        archive.unlink()


class Shop:
    """The stack, with its database on `node`; commands go to `manager`."""

    def __init__(self, cluster, directory, node="m1", **volume):
        self.cluster, self.node, self.manager = cluster, node, "m1"
        self.name = f"shop{next(_NUMBERS)}"
        self.db, self.directory = f"{self.name}_db", directory / self.name
        self._volume = volume
        (self.directory / "record").mkdir(parents=True)
        (self.directory / "schema.sql").write_text(_SCHEMA)

    def swarm(self, *arguments, **options):
        """Run a command."""
        return self.cluster.swarm(self.manager, *arguments, **options)

    def write(self, image=POSTGRES_15, password=FIRST, *, tag="", path="", **service):
        """Write the stack's file, and return its path."""
        password = password.replace("$", "$$")
        placement = {"constraints": [f"node.hostname == {self.node}"]}
        is_replicated = "driver" in self._volume
        db = {
            "image": tag or image.name,
            "environment": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": password},
            "volumes": [
                f"db:{path or image.volume}",
                f"{self.directory}/schema.sql:{INIT_SCRIPT}:ro",
            ],
            "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "0.5s", "retries": 200},
            "deploy": {} if is_replicated else {"placement": placement},
        }
        client = {
            "image": POSTGRES_15.name,
            "entrypoint": ["/bin/sh", "-c", _CLIENT],
            "environment": {"PGHOST": "db", "PGUSER": "shop", "PGPASSWORD": password},
            "volumes": [f"{self.directory}/record:/record"],
            "tmpfs": [POSTGRES_15.volume],
            "depends_on": {"db": {"condition": "service_healthy"}},
            "deploy": {"placement": placement},
        }
        client["environment"]["PGCONNECT_TIMEOUT"] = "2"
        stack = {"services": {"db": db | service, "web": client}, "volumes": {"db": self._volume}}
        (file := self.directory / "compose.yml").write_text(yaml.safe_dump(stack))
        return file

    def deploy(self, *flags, check=True, **contents):
        """Deploy the stack, and wait for the outcome."""
        options = ("--resolve-image=never", "--detach=false", "-c", self.write(**contents))
        return self.swarm("stack", "deploy", *options, *flags, self.name, check=check)

    def query(self, sql):
        """Return the output of statements."""
        client = ("psql", "-XqtA", "-v", "ON_ERROR_STOP=1", "-Ushop")
        return self.swarm("exec", "-i", self.db, *client, data=sql).stdout.strip()

    def accepts(self, password):
        """Tell whether a client gets in with a password."""
        script = f"PGPASSWORD={shlex.quote(password)} psql -Xw -h db -Ushop -c 'SELECT 1'"
        done = self.swarm("exec", "-i", self.db, "sh", data=script, check=False)
        assert done.returncode == 0 or "password authentication failed" in done.stderr
        return done.returncode == 0

    def list_commits(self):
        """Return those that the client has seen acknowledged."""
        file = self.directory / "record/commits"
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def await_commits(self):
        """Wait until the client commits again, and the database's task is known to run."""
        count = len(self.list_commits()) + 5
        wait_for(lambda: len(self.list_commits()) > count, "the client commits", SECONDS_MAX)
        wait_for(lambda: list_running(self.cluster, self.db, self.manager), "it runs", SECONDS_MAX)

    def check(self, major):
        """The database serves in a version, and has each acknowledged commit."""
        self.await_commits()
        acknowledged = set(self.list_commits())
        assert self.query("SHOW server_version").startswith(f"{major}.")
        assert acknowledged - set(self.query("SELECT note FROM ledger").split()) == set()

    def read_update(self):
        """Return the status of the database's update."""
        return json.loads(self.swarm("service", "inspect", self.db).stdout)[0].get(
            "UpdateStatus", {}
        )

    def await_tidiness(self):
        """Wait until no helper and no temporary volume is left."""

        def is_tidy():
            lists = (("service", "ls"), ("volume", "ls", "--all-nodes"))
            text = "".join(self.swarm(*command).stdout for command in lists)
            return "swarm-restore-" not in text and "-replaced-" not in text

        wait_for(is_tidy, "nothing is left", SECONDS_MAX)
