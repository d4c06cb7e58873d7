"""Clients that send each order once, by HTTP/2, to an application that reports each it runs."""

import contextlib
import itertools
import secrets
import subprocess
import threading
from collections import Counter

from tests.support.alertreceiver import URL

PATH = "/orders"
PROGRAM = f"""#!/bin/sh
wget -q -O /dev/null --post-data "$QUERY_STRING" {URL}{PATH} && printf '\\ntaken'
"""
"""The CGI program, which tells the receiver outside the cluster."""
PAUSE_SECONDS = 0.2


class Orders:
    """The orders for some hosts, which go to each node in turn, also to one that has failed."""

    def __init__(self, cluster, receiver, nodes, hosts):
        self._cluster, self._receiver = cluster, receiver
        self._targets = list(itertools.product(nodes, hosts))
        self.acknowledged, self.failed = {}, 0

    @contextlib.contextmanager
    def send(self):
        """Send orders until the context ends."""
        is_stopped = threading.Event()

        def work():
            for node, host in itertools.cycle(self._targets):
                if is_stopped.wait(PAUSE_SECONDS):
                    return
                self._send_one(node, host)

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            is_stopped.set()
            thread.join()

    def _send_one(self, node, host):
        order = secrets.token_hex(8)
        command = self._cluster.curl(
            node,
            f"https://{host}/cgi-bin/order?{order}",
            *("--http2", "-dx", "--connect-timeout", "1", "--write-out", " %{http_version}"),
        )
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        body, _, version = done.stdout.rpartition(" ")
        if body == "taken":
            self.acknowledged[order] = version
        else:
            self.failed += 1

    def verify(self):
        """Check that no order has run twice, and that each acknowledged one has run."""
        acknowledged = dict(self.acknowledged)
        runs = Counter(row["body"] for row in self._receiver.read(PATH))
        assert [order for order, count in runs.items() if count > 1] == []
        assert acknowledged.keys() <= runs.keys()
        assert set(acknowledged.values()) == {"2"}
