"""The settings that are labels, as every client and compose file can set labels. Pure.

Managers read the labels, and the program `swarm` has a flag for each.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from typing import Literal, NamedTuple, cast

from proto.containers.signals import is_signal
from proto.errors import InvalidError
from proto.parsing.units.durations import read_seconds
from proto.services.dependencies import check_dependencies
from proto.services.updatesteps import check_update_steps


class Choice(NamedTuple):
    """A label, its allowed values with the default first, and its meaning for messages."""

    label: str
    words: tuple[str, ...]
    meaning: str

    def of(self, labels: Mapping[str, str]) -> str:
        """Return the value in a service's labels, or the default."""
        return labels.get(self.label, self.words[0])

    def check(self, labels: Mapping[str, str], noun: str = "service") -> None:
        """Refuse a value that is not allowed in the labels of a `noun`.

        Raises:
            InvalidError: the message has the values that are.
        """
        word = self.of(labels)
        if word not in self.words:
            raise InvalidError(
                f"the {noun} label {self.label} is {word!r}: use {' or '.join(self.words)} "
                f"({self.meaning})"
            )


class Period(NamedTuple):
    """A label with a duration such as `1m30s`, its default and its limit, and its meaning."""

    label: str
    default_seconds: float
    seconds_max: float
    meaning: str

    def of(self, labels: Mapping[str, str]) -> float:
        """Return the seconds in a service's labels, or the default."""
        seconds = self._read(labels)
        return self.default_seconds if seconds is None else seconds

    def check(self, labels: Mapping[str, str], noun: str = "service") -> None:
        """Refuse a label that is not a duration, or too long.

        Raises:
            InvalidError: the message has an example.
        """
        if self.label in labels and self._read(labels) is None:
            raise InvalidError(
                f"the {noun} label {self.label} is {labels[self.label][:60]!r}: use a duration "
                f"of at most {self.seconds_max:g} seconds, such as 10s ({self.meaning})"
            )

    def _read(self, labels: Mapping[str, str]) -> float | None:
        seconds = read_seconds(labels.get(self.label, ""))
        return seconds if seconds is not None and seconds <= self.seconds_max else None


class Count(NamedTuple):
    """A label with a number, its default and its limits, and its meaning."""

    label: str
    default: int
    least: int
    most: int
    meaning: str

    def of(self, labels: Mapping[str, str]) -> int:
        """Return the number in an object's labels, or the default."""
        text = labels.get(self.label, "")
        number = int(text) if text and re.fullmatch(r"[0-9]{1,9}", text) else 0
        return number if self.least <= number <= self.most else self.default

    def check(self, labels: Mapping[str, str]) -> None:
        """Refuse a label that is not such a number.

        Raises:
            InvalidError: the message has the limits.
        """
        if self.label in labels and labels[self.label] != str(self.of(labels)):
            raise InvalidError(
                f"the label {self.label} is {labels[self.label][:60]!r}: use a number from "
                f"{self.least} to {self.most} ({self.meaning})"
            )


class Percentage(NamedTuple):
    """A label with a percentage such as `5%`, its default, and its meaning."""

    label: str
    default_percent: float
    meaning: str

    def of(self, labels: Mapping[str, str]) -> float:
        """Return the share from 0 to 1 in a service's labels, or the default."""
        percent = self._read(labels)
        return (self.default_percent if percent is None else percent) / 100

    def check(self, labels: Mapping[str, str]) -> None:
        """Refuse a label that is not a percentage.

        Raises:
            InvalidError: the message has an example.
        """
        if self.label in labels and self._read(labels) is None:
            raise InvalidError(
                f"the service label {self.label} is {labels[self.label][:60]!r}: use a percentage "
                f"from 0% to 100% ({self.meaning})"
            )

    def _read(self, labels: Mapping[str, str]) -> float | None:
        match = re.fullmatch(r"(100|[0-9]{1,2}(?:\.[0-9]{1,3})?)%", labels.get(self.label, ""))
        return float(match[1]) if match else None


class SignalName(NamedTuple):
    """A label with the name of a signal, which is "" by default, and its meaning."""

    label: str
    meaning: str

    def of(self, labels: Mapping[str, str]) -> str:
        """Return the signal in a service's labels; "" if there is none."""
        text = labels.get(self.label, "")
        return text if is_signal(text) else ""

    def check(self, labels: Mapping[str, str]) -> None:
        """Refuse a label that names no signal.

        Raises:
            InvalidError: the message has an example.
        """
        if labels.get(self.label, "") != self.of(labels):
            raise InvalidError(
                f"the service label {self.label} is {labels[self.label][:60]!r}: use a signal "
                f"such as SIGHUP ({self.meaning})"
            )


class HostAddress(NamedTuple):
    """A label with an IPv4 address of a node, which is "" by default, and its meaning."""

    label: str
    meaning: str

    def of(self, labels: Mapping[str, str]) -> str:
        """Return the address in a service's labels; "" if there is none, or if it means all."""
        address = _ipv4(labels.get(self.label, ""))
        return "" if address is None or address.is_unspecified else str(address)

    def check(self, labels: Mapping[str, str]) -> None:
        """Refuse a label that is not an IPv4 address.

        Raises:
            InvalidError: the message has an example.
        """
        text = labels.get(self.label, "")
        if text and _ipv4(text) is None:
            raise InvalidError(
                f"the service label {self.label} is {text[:60]!r}: use an IPv4 address such as "
                f"127.0.0.1 ({self.meaning})"
            )


def _ipv4(text: str) -> ipaddress.IPv4Address | None:
    try:
        return ipaddress.IPv4Address(text)
    except ValueError:
        return None


CANARY = Choice(
    "swarm.update.canary",
    ("true", "false"),
    "whether the first batch of an update is monitored as a canary before the next one starts",
)
AFFINITY = Choice(
    "swarm.endpoint.affinity",
    ("none", "source"),
    "session affinity: whether connections from one source IP to the service's VIP go to the same "
    "task",
)
CLIENT_SOURCE = Choice(
    "swarm.publish.source",
    ("source", "masquerade", "local"),
    "source IP that tasks see on published ports: the client's or the receiving node's; with "
    "local, only nodes that run a task accept connections",
)
FILE_UPDATE = Choice(
    "swarm.file.update",
    ("roll", "swap"),
    "whether updating a secret or config replaces the tasks that use it, or only the file in "
    "their running containers",
)
STOPPED = Count(
    "swarm.stopped",
    0,
    0,
    100_000,
    "marks a stopped service: the number of replicas to restore on start, 0 for a global service",
)
"""A stopped service has 0 replicas, so that scaling it starts it, too."""
JOINED_MOVES = Count(
    "swarm.rebalance.joined",
    0,
    0,
    1000,
    "maximum number of tasks to rebalance for each node that joins or recovers",
)
"""This is a label of the cluster."""
AUTO_REBALANCE = Choice(
    "swarm.rebalance.auto",
    ("true", "false"),
    "whether the replicas of a routed service are spread when they all share one node, and "
    "another has been ready for ten minutes",
)
DRAIN_ORDER = Choice(
    "swarm.drain.order",
    ("stop-first", "start-first"),
    "whether the tasks of a drained node keep running until their replacements are running",
)
"""This is a label of nodes."""
STRATEGY = Choice(
    "swarm.placement.strategy",
    ("spread", "binpack"),
    "whether tasks are spread across nodes, or packed onto few nodes by their reservations",
)
"""This may be a label of the cluster, too, and then holds for services that do not choose."""
PRIORITY = Count(
    "swarm.priority",
    50,
    1,
    100,
    "scheduling priority: pending tasks of services with a higher number get freed capacity first",
)
PREEMPTION = Choice(
    "swarm.preemption",
    ("false", "true"),
    "whether pending tasks may preempt tasks of lower-priority services",
)
"""This is a label of the cluster."""
OUTAGE_WAIT = Period(
    "swarm.outage.wait",
    30.0,
    3600.0,
    "time for which no task is replaced when half of the nodes go silent together; 0 turns it off",
)
"""This is a label of the cluster."""
VOLUME_TRASH = Period(
    "swarm.volume.trash",
    48 * 3600.0,
    90 * 86_400.0,
    "time for which nodes keep removed volumes; 0 turns the trash off",
)
"""This is a label of the cluster."""
MAX_ERROR_RISE = Percentage(
    "swarm.update.max-error-rise",
    5.0,
    "by how much the share of failed requests may rise with a new version of a routed service",
)
FILE_SIGNAL = SignalName(
    "swarm.file.signal",
    "signal sent to a container's main process after its secrets or configs are swapped",
)
PUBLISH_ADDRESS = HostAddress(
    "swarm.publish.address",
    "node IP address to which the service's published ports are bound",
)
DRAIN_DELAY = Period(
    "swarm.drain.delay",
    0.0,
    86_400.0,
    "time to let a task's open connections drain after it stops receiving new ones",
)
DRAIN_TIMEOUT = Period(
    "swarm.drain.timeout",
    5.0,
    300.0,
    "time to wait for all nodes to stop routing to a task before it is stopped",
)
SCHEDULE = "swarm.job.schedule"
"""When a job runs, as a cron line. The rules for it are in `schedules`, which few programs need."""
TIME_ZONE = "swarm.job.zone"
"""The time zone of that line, by default UTC."""
OVERLAP = Choice(
    "swarm.job.overlap",
    ("forbid", "replace", "allow"),
    "action when a run is due while the previous one is still active: skip it, replace the "
    "previous run, or allow both",
)
STARTING_DEADLINE = Period(
    "swarm.job.deadline",
    31_536_000.0,
    31_536_000.0,
    "deadline for starting a run that was missed while no manager was available",
)
UPDATE_TIMEOUT = Period(
    "swarm.update.timeout",
    600.0,
    86_400.0,
    "time an updated task may take to reach the running state; 0 means no limit",
)
UPDATE_POLL = Period(
    "swarm.update.poll",
    0.0,
    604_800.0,
    "time between checks whether the image's tag has moved in its registry; 0 means never",
)
PERIODS = (DRAIN_DELAY, DRAIN_TIMEOUT, STARTING_DEADLINE, UPDATE_TIMEOUT, UPDATE_POLL)
UPDATE_ON_PUSH = Choice(
    "swarm.update.on-push",
    ("false", "true"),
    "whether the service is updated whenever its tag in the cluster's registry gets another image",
)
CHOICES = (
    UPDATE_ON_PUSH,
    CANARY,
    AFFINITY,
    CLIENT_SOURCE,
    FILE_UPDATE,
    OVERLAP,
    STRATEGY,
    AUTO_REBALANCE,
)
VERSIONS_KEPT = Count(
    "swarm.versions.kept",
    5,
    1,
    100,
    "number of versions of the secret or config to keep; versions that a service can roll back to "
    "are also kept",
)
"""This is a label of secrets and configs."""
SPECS_KEPT = Count(
    VERSIONS_KEPT.label, 10, 1, 100, "number of service versions to keep for rollback"
)

ClientSource = Literal["source", "masquerade", "local"]


KEEP_VOLUMES = "swarm.volumes.keep"
"""The container label of Compose mode; `proto.volumes.anonymous` has its values."""
RUN_LABEL = "swarm.run"
"""The container label of `swarm run`: it runs only with its client. The value is the stack."""
VOLUME_WRITERS = Choice(
    "swarm.volume.writers",
    ("many", "one"),
    "whether tasks of the same slot may use the volume at the same time",
)
"""This is a label of volumes, in the mounts of services."""
VOLUME_STAY = Choice(
    "swarm.volume.stay",
    ("true", "false"),
    "whether a task waits for the node that has its volume's data, or starts elsewhere with an "
    "empty volume",
)
"""So is this one. It has no effect on volumes that are there on every node."""

BACKUP_LABEL = "swarm.backup"
"""This label of volumes and those below it are read in `proto/volumes/backuplabels.py`."""
BACKUP_CHECK_LABEL = f"{BACKUP_LABEL}.check"
BACKUP_CONTINUOUS_LABEL = f"{BACKUP_LABEL}.continuous"
BACKUP_INCLUDE_LABEL, BACKUP_EXCLUDE_LABEL = f"{BACKUP_LABEL}.include", f"{BACKUP_LABEL}.exclude"
"""These two are labels of services and containers; see `proto/volumes/bindlabels.py`."""


def backup_labels_in(labels: Mapping[str, str]) -> dict[str, str]:
    """Return those labels of a volume that say how it is backed up."""
    return {key: text for key, text in labels.items() if f"{key}.".startswith(f"{BACKUP_LABEL}.")}


def backup_commands_in(labels: Mapping[str, str]) -> frozenset[str]:
    """Return the commands that the labels of a volume run in containers."""
    keys = (f"{BACKUP_LABEL}.dump", f"{BACKUP_LABEL}.restore", BACKUP_CHECK_LABEL)
    return frozenset(labels[key] for key in keys if labels.get(key))


def has_canary(labels: Mapping[str, str]) -> bool:
    """Tell whether the first batch of an update is observed."""
    return CANARY.of(labels) == "true"


def has_swap(labels: Mapping[str, str]) -> bool:
    """Tell whether new contents of secrets and configs are swapped into running containers."""
    return FILE_UPDATE.of(labels) == "swap"


def has_affinity(labels: Mapping[str, str]) -> bool:
    """Tell whether all connections from one client address go to the same task."""
    return AFFINITY.of(labels) == "source"


def is_packed(labels: Mapping[str, str], of_cluster: Mapping[str, str]) -> bool:
    """Tell whether a service's tasks fill one node after the other."""
    return STRATEGY.of({**of_cluster, **labels}) == "binpack"


def client_source(labels: Mapping[str, str]) -> ClientSource:
    """Return which address the service's tasks see as that of a client of a published port."""
    return cast("ClientSource", CLIENT_SOURCE.of(labels))


def is_stopped(labels: Mapping[str, str]) -> bool:
    """Tell whether a user has stopped the service. Only global services need to ask."""
    return STOPPED.label in labels


def check_choices(labels: Mapping[str, str]) -> None:
    """Refuse an invalid value of one of these labels.

    Raises:
        InvalidError: a value is not allowed; the message has those that are.
    """
    if not any(label.startswith("swarm.") for label in labels):
        return
    for choice in CHOICES:
        choice.check(labels)
    for period in PERIODS:
        period.check(labels)
    SPECS_KEPT.check(labels)
    check_dependencies(labels)
    check_update_steps(labels)
    FILE_SIGNAL.check(labels)
    STOPPED.check(labels)
    PRIORITY.check(labels)
    MAX_ERROR_RISE.check(labels)
    PUBLISH_ADDRESS.check(labels)
