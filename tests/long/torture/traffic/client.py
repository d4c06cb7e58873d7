"""Asks web servers again and again, a connection for each request; see `run.py`.

Usage: client.py CALLERS PORT ADDRESS…  It imports nothing of ours, as it runs in the network
namespace of a container or of a machine outside. For each request that fails it prints a line: when
it began and ended, in seconds of the machine's monotonic clock, the address, and the reason. When
its input ends, it says how many requests were answered, and ends, too. A request fails if there is
no whole answer within 5 s.
"""

import asyncio
import itertools
import socket
import sys
import time
from pathlib import Path

REQUEST = b"GET / HTTP/1.0\r\n\r\n"
SECONDS_MAX = 5.0


async def ask(connection, address, port):
    """Return the answer's last line, which names the task."""
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(SECONDS_MAX):
        await loop.sock_connect(connection, (address, port))
        await loop.sock_sendall(connection, REQUEST)
        answer = b""
        while data := await loop.sock_recv(connection, 4096):
            answer += data
    head, _, page = answer.partition(b"\r\n\r\n")
    if b" 200 " not in head.partition(b"\r\n")[0] or not page.endswith(b"\n"):
        raise ConnectionError(f"answered {answer[:60]!r}")
    return page


def tracked(connection):
    """Return what the kernel knows of a connection that hangs: who was to answer it."""
    port = f"sport={connection.getsockname()[1]} "
    lines = Path("/proc/net/nf_conntrack").read_text().splitlines()
    return " | ".join(" ".join(line.split()) for line in lines if port in line)


async def main(callers, port, *addresses):
    """Ask until the input ends."""
    answered = itertools.count()
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()

    def end():
        loop.remove_reader(sys.stdin)
        ended.set()

    loop.add_reader(sys.stdin, end)

    async def call(number):
        while not ended.is_set():
            number += 1
            address = addresses[number % len(addresses)]
            begun = time.monotonic()
            with socket.socket() as connection:
                connection.setblocking(False)
                try:
                    await ask(connection, address, int(port))
                except (OSError, TimeoutError) as error:
                    now = time.monotonic()
                    reason = str(error) or f"no answer: {tracked(connection)}"
                    print(f"{begun:.3f} {now:.3f} {address} {reason}", flush=True)
                    await asyncio.sleep(0.01)
                else:
                    next(answered)

    print("ready", flush=True)
    await asyncio.gather(*(call(number) for number in range(int(callers))))
    print(next(answered), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
