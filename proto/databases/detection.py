"""Recognizes databases by their data paths, ports and variables. Pure.

Source: the documentation of each program's official image, and of Bitnami's.
"""

from __future__ import annotations

import re

from proto.objects import ContainerSpec, Mount
from proto.parsing.names import clean_target
from proto.services.choices import VOLUME_WRITERS

DATABASE_PORTS = {
    1433: "SQL Server",
    1521: "Oracle",
    2379: "etcd",
    3306: "MySQL",
    5432: "PostgreSQL",
    5672: "RabbitMQ",
    5984: "CouchDB",
    6379: "Redis",
    7687: "Neo4j",
    8123: "ClickHouse",
    9042: "Cassandra",
    9200: "Elasticsearch",
    11211: "Memcached",
    26257: "CockroachDB",
    27017: "MongoDB",
}
FIRST_START_PASSWORDS = (
    *("POSTGRES_PASSWORD", "POSTGRESQL_PASSWORD", "MYSQL_PASSWORD", "MYSQL_ROOT_PASSWORD"),
    *("MARIADB_PASSWORD", "MARIADB_ROOT_PASSWORD", "MONGO_INITDB_ROOT_PASSWORD"),
    *("MSSQL_SA_PASSWORD", "RABBITMQ_DEFAULT_PASS", "DOCKER_INFLUXDB_INIT_PASSWORD"),
    *("ELASTIC_PASSWORD", "NEO4J_AUTH", "MONGODB_ROOT_PASSWORD", "MONGODB_PASSWORD"),
)
"""An image reads these only while its data folder is empty, also from the file `NAME_FILE`."""

FIRST_START_NAMES = (
    *("POSTGRES_USER", "POSTGRES_DB", "MYSQL_USER", "MYSQL_DATABASE"),
    *("MARIADB_USER", "MARIADB_DATABASE", "MONGO_INITDB_ROOT_USERNAME"),
)
"""The same holds for these names of accounts and databases."""

_DATA_PATH = re.compile(
    r"/var/lib/postgresql(/data|/[0-9]+(/docker|/main)?)?"
    r"|/var/lib/(mysql|mongodb|redis|valkey|clickhouse|cassandra|influxdb2?|rabbitmq|etcd)"
    r"|/bitnami/(postgresql|mariadb|mysql|mongodb|redis/data|valkey/data)"
    r"|/usr/share/(elastic|open)search/data"
    r"|/data/db|/var/opt/mssql|/opt/couchdb/data|/cockroach/cockroach-data"
    r"|/meili_data|/qdrant/storage"
)
_PATHS_OF_IMAGES = {
    **dict.fromkeys(("redis", "redis-stack-server", "valkey", "keydb", "neo4j", "minio"), "/data"),
    "mariadb": "/config",  # LinuxServer's; the official image has nothing there.
}
"""Paths that other programs use too."""


def name_program(container: ContainerSpec) -> str:
    """Return the last part of an image's name, without its tag and digest."""
    return container.image.partition("@")[0].rpartition("/")[2].partition(":")[0]


def is_database_path(container: ContainerSpec, target: str) -> bool:
    """Tell whether a database keeps its files at a path of a container."""
    path = clean_target(target)
    if _DATA_PATH.fullmatch(path):
        return True
    if path == _PATHS_OF_IMAGES.get(name_program(container)):
        return True
    chosen = (text.removeprefix("PGDATA=") for text in container.env if text.startswith("PGDATA="))
    return any(f"{clean_target(folder)}/".startswith(f"{path}/") for folder in chosen)


def is_database_mount(container: ContainerSpec, mount: Mount) -> bool:
    """Tell whether a database writes its files to a mount that outlives the task."""
    is_kept = mount.may_keep_writes and bool(mount.source)
    return is_kept and is_database_path(container, mount.target)


def has_single_writer(container: ContainerSpec, mount: Mount) -> bool:
    """Tell whether two tasks must not have a mount at once. Without a label, a database's is so."""
    if mount.is_unwritten:
        return False
    if VOLUME_WRITERS.label in mount.volume_labels:
        return VOLUME_WRITERS.of(mount.volume_labels) == "one"
    return is_database_mount(container, mount)
