"""Real databases under write load on the worker w1, with the manual's recipes for their dumps."""

import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import yaml

from proto.databases.dumps import NAMED_DUMPS
from tests.integration.backups.conftest import wait_for
from tests.long.application.images import make_image

HERE = Path(__file__).parent
IMAGE = "databases:1"
START_SECONDS_MAX = 300
POSTGRES_USER, PASSWORD = "shop-owner", "open sesame"
_PACKAGES = {
    "postgres": "postgresql-15",
    "mariadb": "mariadb-server",
    "redis": "redis-server",
    "sqlite": "sqlite3",
}
_HEADINGS = {
    "postgres": "PostgreSQL",
    "mariadb": "MariaDB",
    "mysql": "MySQL",
    "redis": "Redis",
    "sqlite": "SQLite",
}
_VARIABLES = (
    "PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/bin",
    f"POSTGRES_USER={POSTGRES_USER}",
    "PGDATA=/data",
    "MARIADB_ROOT_PASSWORD_FILE=/etc/password",
)


class Database(NamedTuple):
    """A service with a volume of the same name."""

    kind: str
    method: str
    is_append_only: bool = False

    @property
    def key(self):
        """Its name in the stack file."""
        return f"{self.kind}-{self.method}{'-aof' if self.is_append_only else ''}"

    @property
    def name(self):
        """Its name in the cluster."""
        return f"db_{self.key}"

    @property
    def variable(self):
        """What its server needs beyond the image's variables."""
        return f"APPENDONLY={'yes' if self.is_append_only else 'no'}"


def write_image(archive, kinds):
    """Write the files of an image with some databases; return the command that imports them."""
    scripts = {f"srv/{path.name}": path.read_text() for path in HERE.glob("*.sh")}
    make_image(
        archive,
        sorted({_PACKAGES[kind] for kind in kinds}),
        programs=scripts | {"etc/password": PASSWORD, "etc/my.cnf": "[mariadbd]\ndatadir=/data\n"},
        users={"postgres": 999, "mysql": 998, "redis": 997},
    )
    changes = (f"--change=ENV {variable}" for variable in _VARIABLES)
    return ("image", "import", *changes, str(archive), IMAGE)


def read_recipe(kind, name="backups"):
    """Return the labels of the volume in a section of the manual."""
    if name == "backups" and kind in NAMED_DUMPS:
        return {"swarm.backup.dump": kind}
    page = (HERE.parents[2] / f"docs/{name}.md").read_text()
    found = re.search(
        rf"^### {_HEADINGS[kind]}\n.*?^```yaml\n(.*?)^```", page, re.MULTILINE | re.DOTALL
    )
    return yaml.safe_load(found[1])["volumes"]["db"]["labels"]


class Databases:
    """The stack `db`. Its clients note each confirmed transaction in a file of this machine."""

    def __init__(self, cluster, directory, databases):
        self._cluster, self._directory, self._databases = cluster, directory, databases
        self._progress = directory / "progress"

    def deploy(self, *, has_checks=False):
        """Build the image, and start the databases."""
        archive = self._directory / "databases.tar"
        kinds = (database.kind for database in self._databases)
        self._cluster.swarm("w1", *write_image(archive, kinds))
        archive.unlink()
        self._progress.mkdir()
        stack = {"services": {}, "volumes": {}}
        for database in self._databases:
            (self._progress / database.name).touch()
            is_dump = database.method == "dump"
            labels = {"swarm.backup.method": database.method}
            stack["volumes"][database.key] = {
                "labels": read_recipe(database.kind) if is_dump else labels
            }
            if has_checks:
                check = read_recipe(database.kind, "backup-drills")
                stack["volumes"][database.key]["labels"] |= check
            stack["services"][database.key] = self._describe_service(database)
        (file := self._directory / "stack.yml").write_text(yaml.safe_dump(stack))
        self._cluster.swarm(
            "m1", "stack", "deploy", "--resolve-image=never", "--detach", "-c", file, "db"
        )

    def _describe_service(self, database):
        # Without a health check, a restore command starts while the server is still being set up.
        return {
            "image": IMAGE,
            "command": ["/srv/main.sh", database.kind, "serve"],
            "environment": ["SERVICE={{.Service.Name}}", database.variable],
            "volumes": [f"{database.key}:/data", f"{self._progress}:/progress"],
            "stop_signal": "SIGINT" if database.kind == "postgres" else "SIGTERM",
            "stop_grace_period": "60s",
            "deploy": {
                "placement": {"constraints": ["node.hostname == w1"]},
                "restart_policy": {"delay": "200ms"},
            },
        }

    def count_confirmed(self, database):
        """Return the number of the last transaction that a database has confirmed."""
        lines = (self._progress / database.name).read_bytes()[-100:].split(b"\n")[:-1]
        return int(lines[-1]) if lines else 0

    def find_last_rewind(self, database):
        """Return the number with which the transactions went on after they had gone back."""
        numbers = map(int, (self._progress / database.name).read_text().split("\n")[:-1])
        return [after for before, after in pairwise(numbers) if after <= before][-1]

    def wait_until_writing(self):
        """Wait until each database confirms further transactions, so none is stopped or frozen."""
        sizes = {path: path.stat().st_size for path in self._progress.iterdir()}
        for path, size in sizes.items():
            try:
                wait_for(
                    lambda path=path, size=size: path.stat().st_size > size + 10,
                    f"{path.name} confirms transactions",
                    START_SECONDS_MAX,
                )
            except AssertionError as error:
                for command in (("ps", "--no-trunc"), ("logs", "--timestamps", "--tail", "60")):
                    done = self._cluster.swarm("m1", "service", *command, path.name, check=False)
                    error.add_note(done.stdout + done.stderr)
                raise

    def check_volume(self, database, volume):
        """Start a server on a volume and run its own check; return the number of transactions."""
        done = self._cluster.docker(
            *("w1", "run", "--rm", "--network", "none", "--env", database.variable),
            *("--volume", f"{volume}:/data", IMAGE, "/srv/main.sh", database.kind, "inspect"),
        )
        rows, highest, balance = map(int, done.stdout.split())
        assert rows == highest == balance
        return rows
