"""The innocent task of `test_reserves.py`: the node's largest process, which never forks.

It answers an HTTP request after it has resolved its service's name with the node's DNS server.
"""

import contextlib
import socket

if __name__ == "__main__":
    ballast = b"x" * (120 << 20)
    with socket.create_server(("", 80)) as server:
        while True:
            connection, _ = server.accept()
            # The proxy's health checks reset their connections.
            with connection, contextlib.suppress(ConnectionError):
                if connection.recv(65536):
                    socket.gethostbyname("site.")
                    connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok")
