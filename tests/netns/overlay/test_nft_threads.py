"""Threads use nftables at the same time, each with its own context."""

import subprocess
import sys
import textwrap

PROGRAM = """
    from concurrent.futures import ThreadPoolExecutor
    from overlay.kernel.nft import open_nft

    contexts = {protocol: open_nft() for protocol in ("tcp", "udp", "sctp", "dccp")}
    for protocol, nft in contexts.items():
        table = f"ip of_{protocol}"
        nft.run(f"add table {table};" + "".join(
            f"add set {table} s{number} {{ type ipv4_addr . inet_proto . mark; }};"
            f'add element {table} s{number} {{ 10.0.0.1 . "{protocol}" . 1 }};'
            for number in range(40)
        ))

    def check(protocol):
        for _ in range(100):
            listing = contexts[protocol].list_json(f"list table ip of_{protocol}")
            assert listing.count('["ipv4_addr", "inet_proto", "mark"]') == 40
            assert listing.count(f'"{protocol}"') == 40

    with ThreadPoolExecutor(4) as pool:
        print(len(list(pool.map(check, contexts))))
"""


def test_threads_get_their_own_listings():
    """If their commands overlap, the library mixes up protocols and types, or aborts."""
    command = ["unshare", "--net", sys.executable, "-c", textwrap.dedent(PROGRAM)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert (done.returncode, done.stdout.strip()) == (0, "4"), done.stderr
