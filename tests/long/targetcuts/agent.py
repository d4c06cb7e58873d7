"""Plays the leader: offers a `Storage` on a port. For a directory, it runs in the target's VM.

Each connection begins with a line of JSON: the target, a method and its arguments.
"""

import asyncio
import json
import socket
import sys
from functools import partial

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.target import Storage
from proto.objects import BackupTarget


async def answer(client):
    """Carry out one call. An error is printed, and closes the connection without a result."""
    loop, line = asyncio.get_running_loop(), b""
    with client:
        while (byte := await loop.sock_recv(client, 1)) not in {b"", b"\n"}:
            line += byte
        target, method, *arguments = json.loads(line)
        storage = Storage(BackupTarget(**target))
        if method == "serve":
            confirm = partial(asyncio.sleep, 0)
            await storage.serve(
                client, "db", Access[arguments[0]], is_trusted=False, confirm=confirm
            )
            return
        if method == "write_file":
            arguments[1] = arguments[1].encode()
        result = await getattr(storage, method)(*arguments)
        await loop.sock_sendall(client, json.dumps(result, default=bytes.decode).encode())


async def main(host, port):
    """Accept connections until killed."""
    tasks = set()
    with socket.create_server((host, int(port))) as listener:
        listener.setblocking(False)
        while True:
            client, _ = await asyncio.get_running_loop().sock_accept(listener)
            tasks.add(task := asyncio.create_task(answer(client)))
            task.add_done_callback(tasks.discard)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
