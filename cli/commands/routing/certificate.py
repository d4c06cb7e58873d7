"""The commands of `swarm certificate`, and `swarm proxy ca`."""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import Any

from cli.commands import common
from cli.errors import CommandError
from cli.output.views import Listing, inspect
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.monitoring.checks import some_of
from proto.routing.issuer import CA_PATH, CERTIFICATES_PATH, CLUSTER
from proto.routing.routes import parse_host
from proto.system.backoff import Backoff

ORDER_SECONDS_MAX = 60.0
"""How long a command waits for a certificate."""
_POLL_SECONDS_FIRST, _POLL_SECONDS_MAX = 0.02, 0.5

_VIEW = Listing(
    headers={
        "ID": "ID",
        "Host": "HOST",
        "Issuer": "ISSUER",
        "State": "STATE",
        "Expires": "EXPIRES",
        "Renews": "RENEWS",
        "Error": "ERROR",
    },
    columns=("Host", "Issuer", "State", "Expires", "Renews", "Error"),
)


def minute_of(timestamp: str) -> str:
    """Shorten a time of the API for a table."""
    return timestamp and f"{timestamp[:16].replace('T', ' ')} UTC"


def _fetch(console: Console, host: str) -> Any:
    for found in console.engine.get(CERTIFICATES_PATH, {"host": host}):
        return found
    raise CommandError(f"no such certificate: {host}")


def settled(console: Console, hosts: Collection[str]) -> list[Any]:
    """Wait for the hosts' pending certificates; return those that are not valid in the end."""
    deadline = console.monotonic + ORDER_SECONDS_MAX
    backoff = Backoff(_POLL_SECONDS_FIRST, _POLL_SECONDS_MAX)
    while True:
        rows = console.engine.get(CERTIFICATES_PATH) if hosts else []
        rows = [row for row in rows if row["Host"] in hosts and row["State"] != "valid"]
        if all(row["State"] != "pending" for row in rows) or console.monotonic >= deadline:
            return rows
        console.flush()
        time.sleep(backoff.next_seconds())


def warn_about(console: Console, hosts: Collection[str]) -> None:
    """Wait for the hosts' certificates, and say what is wrong with any."""
    for row in settled(console, hosts):
        console.warn(f"WARNING: the certificate for {row['Host']}: {row['Error']}")


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    rows = [
        {
            "ID": row["Host"],
            **{field: row[field] for field in ("Host", "Issuer", "State", "Error")},
            "Expires": minute_of(row["ExpiresAt"]),
            "Renews": minute_of(row["RenewsAt"]),
        }
        for row in console.engine.get(CERTIFICATES_PATH)
    ]
    common.show(console, flags, _VIEW, rows)


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    found = [_fetch(console, host) for host in arguments]
    console.write(inspect(found, flags.text("format"), {}))


def _renew(console: Console, flags: Flags, arguments: list[str]) -> None:
    def renew(name: str) -> None:
        host = parse_host(name)
        console.engine.post(f"{CERTIFICATES_PATH}/renew", query={"host": host})
        for row in () if flags.is_on("detach") else settled(console, {host}):
            raise CommandError(f"the certificate for {host}: {row['Error']}")
        console.line(host)

    common.each(arguments, renew)


def _ca(console: Console, flags: Flags, _arguments: list[str]) -> None:
    found = console.engine.get(CA_PATH, {"domains": ",".join(flags.many("domain")) or None})
    console.write(found["Certificate"])
    suffixes = tuple(f".{domain}" for domain in found.get("Domains", ()))
    if not suffixes:
        console.warn("WARNING: this root is valid for every name; upgrade swarmd to limit it")
        return
    hosts = (
        row["Host"] for row in console.engine.get(CERTIFICATES_PATH) if row["Issuer"] == CLUSTER
    )
    if left := [host for host in hosts if not f".{host}".endswith(suffixes)]:
        console.warn(
            f"WARNING: this root is not valid for {some_of(left)}; if you trust the cluster with "
            "a domain, add --domain DOMAIN"
        )


_HOSTS = "[OPTIONS] HOST [HOST...]"
LIST = Spec(_list, (common.FORMAT, Flag("quiet", "", "Only display hosts", "q")), "[OPTIONS]")
INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), _HOSTS, least=1, most=None)
RENEW = Spec(
    _renew,
    (Flag("detach", "", "Do not wait for the new certificate", "d"),),
    _HOSTS,
    least=1,
    most=None,
)
CA = Spec(
    _ca,
    (
        Flag(
            "domain",
            "list",
            "Make the root valid for this domain and its subdomains too",
            many=True,
        ),
    ),
    "[OPTIONS]",
)
