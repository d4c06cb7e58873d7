"""Warnings are errors in the tests, apart from those that Python itself causes."""

import gc
import select
import socket
import ssl
import struct

import pytest


def test_connection_that_is_reset_before_tls_begins_fails_no_test():
    """This happens by chance whenever a test connects to a server that it has just killed."""
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        with server.accept()[0] as accepted:
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        select.select([client], [], [], 60)
        with pytest.raises(ConnectionResetError):
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(client, server_hostname="a.test")
    gc.collect()
