"""Orders in the shop again and again, a connection for each request; see `conftest.py`.

Usage: client.py CALLERS PAUSE ADDRESS…  It imports nothing of ours, as it runs in the network
namespace of a machine outside. Nothing is tried twice. Prints a line of JSON for each order: its
ID, the address that was asked, when it began and ended in seconds of the machine's monotonic clock,
and why it failed, if it did. Ends when its input ends.
"""

import asyncio
import itertools
import json
import sys
import time

SECONDS_MAX = 15.0


async def order(address, name):
    """Store one order; raise `OSError` unless the shop says that it has it."""
    host, _, port = address.partition(":")
    async with asyncio.timeout(SECONDS_MAX):
        reader, writer = await asyncio.open_connection(host, int(port))
        try:
            writer.write(f"POST /orders/{name} HTTP/1.0\r\nHost: shop\r\n\r\n".encode())
            answer = await reader.read()
        finally:
            writer.close()
    if b" 200 " not in answer.partition(b"\r\n")[0]:
        raise ConnectionError(f"answered {answer[:300].decode(errors='replace')!r}")


async def main(callers, pause, *addresses):
    """Order until the input ends."""
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()
    numbers = itertools.count()

    def end():
        loop.remove_reader(sys.stdin)
        ended.set()

    loop.add_reader(sys.stdin, end)

    async def call():
        while not ended.is_set():
            number = next(numbers)
            address = addresses[number % len(addresses)]
            name, begun, reason = f"{loop.time():.6f}-{number}", time.monotonic(), ""
            try:
                await order(address, name)
            except (OSError, TimeoutError) as error:
                reason = f"{type(error).__name__}: {error}"
            line = {"id": name, "address": address, "begun": begun, "ended": time.monotonic()}
            print(json.dumps({**line, "reason": reason}), flush=True)
            await asyncio.sleep(float(pause))

    print("ready", flush=True)
    await asyncio.gather(*(call() for _ in range(int(callers))))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
