"""Plays systemd for two lives of the daemon, and prints what it and an early client are told."""

import os
import socket
import subprocess
from pathlib import Path

PATH = "/run/swarm/docker.sock"
socket.setdefaulttimeout(120)
Path(PATH).unlink(missing_ok=True)
listening = socket.socket(socket.AF_UNIX)
assert listening.fileno() == 3, "where sd_listen_fds(3) has the first socket"
listening.bind(PATH)
listening.listen()

for address in ("/run/notify", "@notify"):
    notices = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notices.bind(address.replace("@", "\0"))
    client = socket.socket(socket.AF_UNIX)
    client.connect(PATH)
    client.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
    daemon = subprocess.Popen(
        ["sh", "-c", "LISTEN_PID=$$ exec swarmd >>/var/log/swarmd.log 2>&1"],
        env=os.environ | {"LISTEN_FDS": "1", "NOTIFY_SOCKET": address},
        pass_fds=[3],
    )
    print(notices.recv(100).decode())
    print(client.recv(1000).decode().splitlines()[0])
    daemon.terminate()
    print(notices.recv(100).decode())
    print(daemon.wait(120))
