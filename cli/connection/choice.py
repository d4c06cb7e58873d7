"""Finds out which daemon the user means.

The user names it by `--host` or `--context`, by SWARM_HOST, DOCKER_HOST or DOCKER_CONTEXT, or has
chosen a context for all commands. Else it is the daemon of this machine. Contexts are those of
Docker's client (`contexts.py`).
"""

from __future__ import annotations

import os
from collections.abc import Callable

from cli.connection.endpoint import (
    DEFAULT_CONTEXT,
    DEFAULT_HOST,
    DaemonAddress,
    endpoint_of,
    home_file,
)
from cli.errors import CommandError


def host_in_environment() -> str:
    """Return the address in SWARM_HOST or DOCKER_HOST; "" if neither is set."""
    return os.environ.get("SWARM_HOST") or os.environ.get("DOCKER_HOST") or ""


def chosen_context(host: str, context: str, warn: Callable[[str], None]) -> str:
    """Return the name of the context that applies, which is `default` if there is none.

    Args:
        host: the value of --host, "" without one.
        context: that of --context.
        warn: is called if Docker's configuration cannot be read.
    """
    if context:
        return context
    if host or host_in_environment():
        return DEFAULT_CONTEXT
    name = os.environ.get("DOCKER_CONTEXT")
    if name:
        return name
    folder = os.environ.get("DOCKER_CONFIG") or home_file(".docker")
    if not os.path.exists(f"{folder}/config.json"):  # noqa: PTH110 -- importing Path costs time
        return DEFAULT_CONTEXT
    from cli.connection.dockerconfig import load  # noqa: PLC0415 -- many machines have no such file

    try:
        return str(load().get("currentContext") or DEFAULT_CONTEXT)
    except CommandError as error:
        warn(f"warning: {error.message}")
        return DEFAULT_CONTEXT


def chosen_endpoint(host: str, context: str, warn: Callable[[str], None]) -> DaemonAddress:
    """Return the endpoint that applies; the arguments are those of `chosen_context`.

    Raises:
        CommandError: both a host and a context were given, or the context does not exist.
    """
    if host and context:
        raise CommandError("conflicting options: cannot specify both --host and --context")
    name = chosen_context(host, context, warn)
    if name == DEFAULT_CONTEXT:
        endpoint = endpoint_of(host or host_in_environment() or DEFAULT_HOST)
        return endpoint._replace(token=os.environ.get("SWARM_TOKEN", "").strip())
    from cli.connection.contexts import endpoint_in  # noqa: PLC0415 -- only with a context

    return endpoint_in(name)
