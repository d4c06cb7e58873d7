"""Clients that measure the outages of sites, and the verdict on what they have measured."""

import contextlib
import itertools
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

PAUSE_SECONDS = 0.25
RECOVERY_SECONDS = 30.0
"""docs/failures.md: a task is replaced within 15 s. The rest is for the start of its successor."""
ALERTED_SECONDS = 60.0
"""An unplanned outage that is longer needs an alert."""


class Outage(NamedTuple):
    """The time from a site's first failed request to its next good one."""

    site: str
    start: float
    end: float
    error: str = ""

    def __str__(self):
        start = time.strftime("%T", time.gmtime(self.start))
        return f"{self.site} was down for {self.end - self.start:.1f} s from {start} ({self.error})"


class Allowance(NamedTuple):
    """A time in which the manual lets a site go down, for `RECOVERY_SECONDS`.

    With `is_unable`, it has no working version or no node, so those seconds count from the end.
    """

    site: str
    start: float
    end: float
    is_unable: bool = False


class Message(NamedTuple):
    """What the webhook has got."""

    time: float
    status: str
    text: str


def read_messages(receiver):
    """Return the messages, without those that a new leader has repeated."""
    found = {}
    for row in receiver.read("/hook"):
        body = json.loads(row["body"])
        alert = body["Alert"]
        if alert["Rule"] == "backup-same-disk":  # A lab has only one disk.
            continue
        text = " ".join(alert[key] for key in ("Rule", "Object", "Summary", "Affects"))
        found.setdefault(body["ID"], Message(row["time"], body["Status"], text))
    return list(found.values())


def is_allowed(outage, allowances):
    """Tell whether an outage has a cause that the manual names, and has ended in time."""
    return any(
        outage.end <= (row.end if row.is_unable else outage.start) + RECOVERY_SECONDS
        for row in allowances
        if row.site == outage.site and row.start <= outage.end and outage.start <= row.end
    )


class Clients:
    """A client for each site, outside the cluster, which asks the nodes that are up in turn.

    Attributes:
        pages: by site, all that were served; `latest` has the last, or None during an outage.
    """

    def __init__(self, cluster, control, sites):
        self._cluster, self._control = cluster, control
        self.outages, self.requests = [], dict.fromkeys(sites, 0)
        self.pages, self.latest = {site: set() for site in sites}, dict.fromkeys(sites)

    @contextlib.contextmanager
    def measure(self):
        """Send requests until the context ends."""
        is_stopped = threading.Event()
        with ThreadPoolExecutor(len(self.pages)) as pool:
            futures = [pool.submit(self._watch, site, is_stopped) for site in self.pages]
            try:
                yield
            finally:
                is_stopped.set()
                for future in futures:
                    future.result()

    def _watch(self, site, is_stopped):
        url, outage = f"https://{site}.example.com/cgi-bin/page", None
        for node in itertools.cycle(self._control.hosts):
            if node in self._control.avoided:
                continue
            if is_stopped.wait(PAUSE_SECONDS):
                break
            start = time.time()
            status, body = self._cluster.get(node, url, "--max-time", "5")
            if node in self._control.avoided:
                continue
            self.requests[site] += 1
            if status == 200:
                self.pages[site].add(body)
                self.outages += [outage._replace(end=time.time())] if outage else []
                outage = None
            elif outage is None:
                outage = Outage(site, start, 0.0, f"{node}: {status or body.strip()}")
            self.latest[site] = None if outage else body
        self.outages += [outage._replace(end=time.time())] if outage else []
