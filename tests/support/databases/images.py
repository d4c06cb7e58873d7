"""Stand-ins for the official images of databases: real servers behind the scripts in `entrypoints`.

Each has the paths, the variables, the `sh` and the client programs of its original, and takes the
same commands. To get one: `cluster.swarm(node, *write_image(POSTGRES_18, archive))`.
"""

import subprocess
import sys
import tarfile
from pathlib import Path
from typing import NamedTuple

from tests.long.application.images import make_image
from tests.support import needs

ENTRYPOINTS = Path(__file__).parent / "entrypoints"
_MY_CNF = """[mysqld]
datadir=/var/lib/mysql
socket=/run/mysqld/mysqld.sock
skip-name-resolve
loose-innodb-log-file-size=8M
loose-innodb-redo-log-capacity=8M
loose-mysqlx=OFF
[client]
socket=/run/mysqld/mysqld.sock
"""
_GNU = ("coreutils", "sed", "grep")
_BUSYBOX = ("su", "cp", "mv", "rm", "ls", "mkdir", "chmod", "chown", "id", "env", "timeout", "sed")


class Image(NamedTuple):
    """`conda` names packages of conda-forge, and `files` what the image has of them."""

    name: str
    user: str
    volume: str
    shell: str
    debian: tuple[str, ...]
    variables: tuple[str, ...] = ()
    conda: tuple[str, ...] = ()
    files: tuple[str, ...] = ()


def _describe_mysql(version):
    return Image(
        *(f"mysql:{version}", "mysql", "/var/lib/mysql", "bash", ("bash", *_GNU)),
        conda=(f"mysql-server={version}", f"mysql-client={version}"),
        files=(
            *("bin/mysql", "bin/mysqld", "bin/mysqladmin", "bin/mysqldump"),
            *("lib/plugin/component_reference_cache.so", "share/mysql/english"),
        ),
    )


POSTGRES_15 = Image(
    *("postgres:15-alpine", "postgres", "/var/lib/postgresql/data", "busybox", ("postgresql-15",)),
    variables=("PG_MAJOR=15", "PG_VERSION=15", "PGDATA=/var/lib/postgresql/data"),
)
POSTGRES_18 = Image(
    *("postgres:18", "postgres", "/var/lib/postgresql", "dash", ("dash", *_GNU)),
    variables=("PG_MAJOR=18", "PG_VERSION=18", "PGDATA=/var/lib/postgresql/18/docker"),
    conda=("postgresql=18",),
    files=(
        *("bin/pg_*", "bin/postgres", "bin/psql", "bin/initdb"),
        *("share/*.*", "share/extension", "share/t*z*", "share/zoneinfo", "share/tsearch_data"),
    ),
)
MARIADB = Image("mariadb:10", "mysql", "/var/lib/mysql", "dash", ("mariadb-server", "dash", *_GNU))
MYSQL_8, MYSQL_9 = _describe_mysql("8.4"), _describe_mysql("9")


def _install_conda(image):
    prefix = Path(sys.prefix) / "databases" / image.name.replace(":", "-")
    if not (prefix / "installed").exists():
        create = (needs.program("micromamba"), "create", "-qy", "-p", prefix, "-c", "conda-forge")
        subprocess.run([*create, *image.conda], check=True, capture_output=True)
        (prefix / "installed").touch()
    return prefix


def _publish(entry):
    entry.uid = entry.gid = 0
    entry.mode |= 0o555
    return entry


def write_image(image, archive):
    """Write the files of an image; return the command that imports them."""
    scripts = {"srv/common.sh": "common.sh", "usr/bin/docker-entrypoint.sh": f"{image.user}.sh"}
    programs = {path: (ENTRYPOINTS / name).read_text() for path, name in scripts.items()}
    make_image(
        archive,
        image.debian,
        programs=programs | {"etc/my.cnf": _MY_CNF},
        users={image.user: 999},
        homes={image.volume.lstrip("/"): image.user},
    )
    path = "/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/bin"
    with tarfile.open(archive, "a") as tar:
        applets = _BUSYBOX if image.shell == "busybox" else ("su",)
        for name, program in ({"sh": image.shell} | dict.fromkeys(applets, "busybox")).items():
            link = tarfile.TarInfo(f"./bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, program
            tar.addfile(link)
        if image.conda:
            prefix = _install_conda(image)  # Its programs have this path built in.
            path = f"{prefix}/bin:{path}"
            for pattern in ("lib/*.so*", *image.files):
                for file in prefix.glob(pattern):
                    tar.add(file, f".{file}", filter=_publish)
    changes = (
        *(f"ENV {variable}" for variable in (f"PATH={path}", *image.variables)),
        *(f"VOLUME {image.volume}", 'ENTRYPOINT ["docker-entrypoint.sh"]'),
        f'CMD ["{"postgres" if image.user == "postgres" else "mysqld"}"]',
        f"STOPSIGNAL {'SIGINT' if image.user == 'postgres' else 'SIGTERM'}",
    )
    return ("image", "import", *(f"--change={c}" for c in changes), str(archive), image.name)
