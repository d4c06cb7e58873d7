"""Threads use nftables at the same time, each with its own context and namespace."""

import subprocess
import sys
import textwrap

PROGRAM = """
    import os
    from concurrent.futures import ThreadPoolExecutor
    from overlay.kernel.nft import open_nft

    def work(protocol):
        os.unshare(os.CLONE_NEWNET)
        nft = open_nft()
        table = "add table ip x; delete table ip x; add table ip x;"
        for number in range(40):
            table += f'''
                add set ip x s{number} {{ type ipv4_addr . inet_proto . inet_service . mark; }}
                add element ip x s{number} {{ 10.0.0.1 . "{protocol}" . 80 . 1 }}
            '''
        for _ in range(50):
            nft.run(table)
            listing = nft.list_json("list table ip x")
            assert listing.count('["ipv4_addr", "inet_proto", "inet_service", "mark"]') == 40
            assert listing.count(f'"{protocol}"') == 40

    with ThreadPoolExecutor(4) as pool:
        print(len(list(pool.map(work, ["tcp", "udp", "sctp", "dccp"]))))
"""


def test_threads_get_their_own_rules_and_listings():
    """If their commands overlap, the library mixes up protocols and types, or aborts."""
    command = ["unshare", "--net", sys.executable, "-c", textwrap.dedent(PROGRAM)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert (done.returncode, done.stdout.strip()) == (0, "4"), done.stderr
