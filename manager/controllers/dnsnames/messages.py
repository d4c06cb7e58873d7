"""What the leader and its DNS child process exchange, as one line of JSON each."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from proto.objects.certificates import DnsSettings
from proto.objects.dnsnames import DnsName

JOB_SECONDS_MAX, NAME_SECONDS_MAX = 20.0, 5.0
"""How long a job may take, and how much longer for each name."""


class Job(msgspec.Struct, frozen=True):
    """Bring names up to date; with a `probe`, only write that text for each, and remove it."""

    settings: DnsSettings
    names: Sequence[str]
    serving: Sequence[str] = ()
    gone: Sequence[str] = ()
    own: Sequence[str] = ()
    probe: str = ""

    @property
    def seconds_max(self) -> float:
        """The time after which the child is killed."""
        return JOB_SECONDS_MAX + NAME_SECONDS_MAX * len(self.names)


class Report(msgspec.Struct, frozen=True):
    """Each name afterwards, and the `Retry-After` of a provider that limits requests."""

    names: Sequence[DnsName]
    retry_seconds: float = 0.0
