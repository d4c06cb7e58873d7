"""Lets a context learn its cluster's managers, and turn to another when its own is gone.

A command turns before its first request, and then stays with that manager. So nothing is sent
twice, and a manager that is lost later fails the command.
"""

from __future__ import annotations

import ipaddress
import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from cli.connection.contexts import meta_folder
from cli.connection.endpoint import DaemonAddress
from cli.connection.transport import Engine
from cli.errors import CommandError, DaemonError
from cli.files.privatefile import write_private
from proto.sessions.managerlist import ManagerList, parse_manager_list
from proto.text import system_reason

CONNECT_SECONDS_MAX = 4
"""How long a manager may take to accept a connection while others are left to try."""


def connect_context(own: DaemonAddress, warn: Callable[[str], None], *, may_turn: bool) -> Engine:
    """Return the client of a context's own daemon, or else of a manager of the same cluster."""
    known = _read_list(own)
    learn = partial(_store_list, own, known, warn)
    others = [host for ip in known.hosts if (host := _replace_host(own.host, ip)) != own.host]
    for host in (own.host, *others) if may_turn and others else ():
        engine = Engine(own._replace(host=host, connect_seconds=CONNECT_SECONDS_MAX), warn)
        told = _ask_for_list(engine, is_own=host == own.host)
        if told is not None and (host == own.host or told.cluster == known.cluster):
            engine.endpoint = own._replace(host=host, has_turned=host != own.host)
            if host != own.host:
                warn(f"warning: no manager answers at {own.host}; using {host}")
            learn(told)
            return engine
        engine.close()
    engine = Engine(own, warn)
    engine.on_managers = lambda text: learn(parse_manager_list(text))
    return engine


def _ask_for_list(engine: Engine, *, is_own: bool) -> ManagerList | None:
    """Return what a daemon says of the managers; None if it is none, or cannot be reached."""
    told: list[str] = []
    engine.on_managers = told.append
    try:
        engine.call("HEAD", "/_ping", {})
    except DaemonError:
        return ManagerList() if is_own else None  # The command's own request reports a denial.
    except CommandError:
        return None
    return parse_manager_list(told[0]) if told else None


def _replace_host(address: str, ip: str) -> str:
    """Keep the scheme, the user, the port and the path."""
    url = urlsplit(address if "://" in address else f"tcp://{address}")
    user, at, _ = url.netloc.rpartition("@")
    host, port = f"[{ip}]" if ":" in ip else ip, f":{url.port}" if url.port else ""
    return url._replace(netloc=f"{user}{at}{host}{port}").geturl()


def _find_file(own: DaemonAddress) -> Path:
    """Docker's client ignores this file, and removes it with the context."""
    return meta_folder(own.context) / "managers.json"


def _read_list(own: DaemonAddress) -> ManagerList:
    """Return what was learnt at the context's present address."""
    try:
        host, text = json.loads(_find_file(own).read_text())
        known = parse_manager_list(text)
        # They become part of a command line of `ssh`.
        hosts = [str(ipaddress.ip_address(ip)) for ip in known.hosts if "%" not in ip]
    except OSError, ValueError, TypeError, AttributeError:
        return ManagerList()  # The next answer writes it again.
    return known._replace(hosts=hosts) if host == own.host else ManagerList()


def _store_list(
    own: DaemonAddress, known: ManagerList, warn: Callable[[str], None], told: ManagerList
) -> None:
    if told.cluster and (told.cluster, set(told.hosts)) != (known.cluster, set(known.hosts)):
        try:
            write_private(_find_file(own), json.dumps([own.host, told.format()]).encode())
        except OSError as error:
            warn(f"warning: cannot store the context's managers: {system_reason(error)}")
