"""The address of a daemon, and the connection with it.

Which daemon a user means is found out by `choice.py`.
"""

from __future__ import annotations

import os
import socket
import time
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from cli.connection.http import Connection
from cli.errors import CommandError

if TYPE_CHECKING:
    import ssl

DEFAULT_HOST = "unix:///run/swarm/docker.sock"
DEFAULT_CONTEXT = "default"
"""The name that Docker's client gives to what the environment says."""
START_SECONDS_MAX = 10.0
"""A daemon that is older and has no socket is not going to make one."""
START_POLL_SECONDS = 0.05
START_POLLS_MAX = 200
HTTP_PORT = 80
HTTPS_PORT = 443
_KEEPALIVE = {"TCP_KEEPIDLE": 15, "TCP_KEEPALIVE": 15, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 6}


class DaemonAddress(NamedTuple):
    """The address of a daemon.

    Attributes:
        host: such as `unix:///run/swarm/docker.sock` or `tcp://10.0.0.7:2377`.
        certificates: the directory with `ca.pem`, `cert.pem` and `key.pem`; "" for none.
        has_tls: whether a TCP connection uses TLS.
        is_verified: whether the daemon has to prove that it is the right one.
        token: a bearer token, which is sent only over verified TLS.
        prefers_docker: whether SSH leads to Docker on a host that has Swarm too.
        context: the name of the remote context that has this address; "" for none.
        has_turned: whether it stands in for that context's own daemon.
        connect_seconds: how long a connection may take; 0 leaves that to the system or to SSH.
    """

    host: str
    certificates: str = ""
    has_tls: bool = False
    is_verified: bool = True
    token: str = ""
    prefers_docker: bool = False
    context: str = ""
    has_turned: bool = False
    connect_seconds: int = 0


def endpoint_of(host: str) -> DaemonAddress:
    """Return the endpoint with this address, and the certificates that the environment names."""
    certificates = os.environ.get("SWARM_CERT_PATH") or os.environ.get("DOCKER_CERT_PATH") or ""
    has_tls = bool(certificates or host.startswith("https:") or os.environ.get("DOCKER_TLS_VERIFY"))
    return DaemonAddress(host, certificates or home_file(".docker") if has_tls else "", has_tls)


def connection_with(endpoint: DaemonAddress) -> Connection:
    """Return a connection with a daemon, which is made with the first request.

    Raises:
        CommandError: the address or the certificates cannot be read.
    """
    host = endpoint.host
    scheme, _, address = host.partition("://")
    if "://" not in host:
        scheme, address = "unix" if host.startswith("/") else "tcp", host
    if scheme == "unix":
        return Connection(partial(_connect_unix, address), "docker")
    if scheme == "ssh":
        from cli.connection.sshstream import SshStream, ssh_command  # noqa: PLC0415 -- only for SSH

        command = ssh_command(
            host, prefers_docker=endpoint.prefers_docker, seconds=endpoint.connect_seconds
        )
        return Connection(partial(SshStream, command), "docker")
    if scheme not in {"tcp", "http", "https"}:
        raise CommandError(f"unable to parse docker host `{host}`")
    if endpoint.has_tls:
        return _tls_connection(address, endpoint)
    return Connection(lambda: _connect_tcp(address)[0], address)


def _connect_unix(path: str) -> socket.socket:
    """Connect to the socket at `path`; wait for it while a daemon is starting."""
    polls_left = START_POLLS_MAX
    while True:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connection.connect(path)
        except FileNotFoundError, ConnectionRefusedError:
            connection.close()
            if not polls_left or not _is_daemon_starting():
                raise
            polls_left -= 1
            time.sleep(START_POLL_SECONDS)
        except OSError:
            connection.close()
            raise
        else:
            return connection


def _is_daemon_starting() -> bool:
    """Tell whether a swarmd was started a moment ago, as by `swarmd & swarm init` in a script."""
    from pathlib import Path  # noqa: PLC0415 -- only while there is no daemon

    now, ticks = time.clock_gettime(time.CLOCK_BOOTTIME), os.sysconf("SC_CLK_TCK")
    for process in Path("/proc").glob("[1-9]*"):
        try:
            stat = (process / "stat").read_bytes()
        except OSError:
            continue  # It has ended meanwhile.
        name, _, fields = stat.partition(b"(")[2].rpartition(b") ")
        # The 22nd field: when it was started, in ticks since boot. Source: proc_pid_stat(5).
        if name == b"swarmd" and now - int(fields.split()[19]) / ticks < START_SECONDS_MAX:
            return True
    return False


def home_file(name: str) -> str:
    """Return the path of a file in the user's home directory."""
    return os.path.expanduser(f"~/{name}")  # noqa: PTH111 -- importing Path costs time


def _connect_tcp(
    address: str, port: int = HTTP_PORT, seconds: int = 0
) -> tuple[socket.socket, str]:
    """Connect to `host:port`; return the connection and the host."""
    from proto.parsing.address import split_port  # noqa: PLC0415 -- a unix socket needs none

    host, port = split_port(address, "docker host", default=port)
    connection = socket.create_connection((host, port), seconds or None)
    # Otherwise a request would wait a round trip for the acknowledgement of what went before it.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # Otherwise a stream would wait for ever for a manager that has lost its power.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE.items():
        if hasattr(socket, name):  # Each system has other names.
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return connection, host


def _tls_connection(address: str, endpoint: DaemonAddress) -> Connection:
    from cli.connection.tlsstream import TlsStream  # noqa: PLC0415 -- a unix socket needs none

    context = _tls_context(endpoint)

    def connect() -> TlsStream:
        connection, host = _connect_tcp(address, HTTPS_PORT, endpoint.connect_seconds)
        try:
            stream = TlsStream(connection, context, host)
        except OSError:
            connection.close()
            raise
        connection.settimeout(None)
        return stream

    return Connection(connect, address, endpoint.token if endpoint.is_verified else "")


def _tls_context(endpoint: DaemonAddress) -> ssl.SSLContext:
    """Return the context of TLS with the certificates that there are."""
    import ssl  # noqa: PLC0415 -- a unix socket needs none

    from proto.system.tlsrules import accept_plain_cas  # noqa: PLC0415 -- it imports ssl

    folder = endpoint.certificates
    roots, certificate, key = (f"{folder}/{name}.pem" for name in ("ca", "cert", "key"))
    try:
        has_roots = os.path.exists(roots)  # noqa: PTH110 -- as above
        context = ssl.create_default_context(cafile=roots if has_roots else None)
        accept_plain_cas(context)
        # As in Docker's client, an intermediate CA can be the trusted one.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if not endpoint.is_verified:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        if os.path.exists(certificate):  # noqa: PTH110 -- as above
            context.load_cert_chain(certificate, key)
    except OSError as error:
        message = f"could not read the client certificate in {folder}: {error}"
        raise CommandError(message) from error
    return context
