"""A CA as `openssl req -x509` makes it, without key usage, is accepted on every Python."""

import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from cli.connection.endpoint import DaemonAddress, _tls_context
from manager.controllers.childtls import configure_trust
from manager.controllers.scanning.download import _create_tls_context
from proto.containers.logtargets import LogTarget
from worker.runtime.logs.servers.connections import _tls

MAKE = """
key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
openssl req -x509 $key -keyout ca.key -out ca.pem -subj /CN=ca
openssl req $key -keyout server.key -out server.csr -subj /CN=server
echo subjectAltName=DNS:server >names
openssl x509 -req -in server.csr -CA ca.pem -CAkey ca.key -extfile names -out server.pem
"""


def create_in_child(folder):
    """Create a context as a library in a child process does."""
    configure_trust()
    return ssl.create_default_context(cafile=folder / "ca.pem")


CLIENTS = {
    "advisories": lambda _: _create_tls_context(),
    "child process": create_in_child,
    "swarm": lambda folder: _tls_context(DaemonAddress("tcp://server", str(folder), has_tls=True)),
    "log driver": lambda folder: _tls(
        LogTarget(driver="syslog", transport="tcp+tls", address="", authorities=f"{folder}/ca.pem")
    ),
}


@pytest.mark.parametrize("client", CLIENTS)
def test_handshake_succeeds_where_python_is_strict(client, tmp_path, monkeypatch):
    """Its default rejects a CA without key usage."""
    # These two are restored after the test.
    monkeypatch.setattr(ssl.SSLContext, "wrap_socket", ssl.SSLContext.wrap_socket)
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", "")
    subprocess.run(["sh", "-ec", MAKE], cwd=tmp_path, capture_output=True, check=True)
    if client == "advisories":
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    near, far = socket.socketpair()
    with near, far, ThreadPoolExecutor(1) as thread:
        accepted = thread.submit(server.wrap_socket, far, server_side=True)
        connection = CLIENTS[client](tmp_path).wrap_socket(near, server_hostname="server")
        with connection, accepted.result():
            assert connection.getpeercert()["subjectAltName"] == (("DNS", "server"),)
