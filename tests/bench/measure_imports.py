"""How much of the daemon's private memory is imported code.

Prints one JSON line: the growth of RssAnon in MiB by each group of imports, in the order shown, so
a shared dependency counts for the first group that needs it. `python` is the interpreter itself.
`swarm_worker` is what a worker loads of this repository, and `swarm_manager` what a manager adds.
A new interpreter imports everything twice, the first time only to have compiled modules.
"""

import json
import subprocess
import sys

GROUPS = {
    "python": "",
    "standard_library": "argparse asyncio ctypes datetime ipaddress json sqlite3 ssl tarfile",
    "aiohttp": "aiohttp aiohttp.web",
    "cryptography": "cryptography.x509 cryptography.hazmat.backends.openssl",
    "grpc_protobuf": "grpc.aio proto.v1.dispatcher_pb2",
    "structlog_msgspec": "structlog msgspec",
    "swarm_worker": "node.main nodeport.connections engine.internode.joinclient",
    "swarm_manager": "node.managers.manager nodeport.server nodeport.raft.transport",
}

# It begins with the settings of node/start.py.
PROGRAM = """
import os, sys
sys.modules["rich"] = None
os.environ["SSL_CERT_FILE"] = os.devnull
for group in sys.argv[1:]:
    if "aiohttp" in group:
        import mimetypes
        mimetypes.knownfiles.clear()
    for module in group.split():
        __import__(module)
    with open("/proc/self/status") as status:
        print(next(line.split()[1] for line in status if line.startswith("RssAnon:")))
"""


def totals_mib():
    command = [sys.executable, "-c", PROGRAM, *GROUPS.values()]
    subprocess.run(command, capture_output=True, check=True)
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    return [int(kib) / 1024 for kib in done.stdout.split()]


def main():
    totals = totals_mib()
    steps = zip(GROUPS, totals, [0, *totals], strict=False)
    figures = {name: round(after - before, 1) for name, after, before in steps}
    print(json.dumps({"name": "imports", **figures, "total": round(totals[-1], 1)}))


if __name__ == "__main__":
    main()
