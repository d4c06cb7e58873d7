"""Turns the flags of `swarm init` and `swarm update` into the Engine's cluster spec. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.parsing.flags import Flags
from cli.parsing.values import csv_pairs
from proto.errors import InvalidError

type ClusterSpec = dict[str, Any]

AVAILABILITIES = ("active", "pause", "drain")
_FIELDS: Mapping[str, tuple[str, str]] = {
    "task-history-limit": ("Orchestration", "TaskHistoryRetentionLimit"),
    "snapshot-interval": ("Raft", "SnapshotInterval"),
    "max-snapshots": ("Raft", "KeepOldSnapshots"),
    "election-tick": ("Raft", "ElectionTick"),
    "dispatcher-heartbeat": ("Dispatcher", "HeartbeatPeriod"),
    "cert-expiry": ("CAConfig", "NodeCertExpiry"),
    "external-ca": ("CAConfig", "ExternalCAs"),
    "allow": ("Orchestration", "Allowed"),
    "refuse-harm": ("Orchestration", "RefuseHarm"),
    "autolock": ("EncryptionConfig", "AutoLockManagers"),
    "encrypt-traffic": ("EncryptionConfig", "EncryptTraffic"),
}


_TEXT_LABELS = {
    "catalog": "swarm.catalog",
    "outage-wait": "swarm.outage.wait",
    "volume-trash": "swarm.volume.trash",
}
"""The flags whose text becomes a label of the cluster, which the leader checks."""


def merged(spec: Mapping[str, Any], flags: Flags) -> ClusterSpec:
    """Return a spec in which the values of the given flags replace the old ones."""
    new: ClusterSpec = {name: value for name, value in spec.items()}  # noqa: C416 -- a copy
    for name, (part, field) in _FIELDS.items():
        if name in flags:
            new[part] = {**(new.get(part) or {}), field: flags[name]}
    if "reach" in flags:
        reach: dict[str, list[str]] = {}
        for name, destinations in flags.many("reach"):
            reach.setdefault(name, []).extend(destinations)
        new["Orchestration"] = {**(new.get("Orchestration") or {}), "Reach": reach}
    if "rebalance-joined" in flags:
        from proto.services.choices import JOINED_MOVES  # noqa: PLC0415 -- rare

        label = {JOINED_MOVES.label: str(flags["rebalance-joined"])}
        new["Labels"] = {**(new.get("Labels") or {}), **label}
    if "placement-strategy" in flags:
        from proto.services.choices import STRATEGY  # noqa: PLC0415 -- rare

        chosen = {STRATEGY.label: flags.text("placement-strategy")}
        new["Labels"] = {**(new.get("Labels") or {}), **chosen}
    if texts := {label: flags.text(name) for name, label in _TEXT_LABELS.items() if name in flags}:
        new["Labels"] = {**(new.get("Labels") or {}), **texts}
    if "preemption" in flags:
        from proto.services.choices import PREEMPTION  # noqa: PLC0415 -- rare

        allowed = {PREEMPTION.label: "true" if flags.is_on("preemption") else "false"}
        new["Labels"] = {**(new.get("Labels") or {}), **allowed}
    return new


def parse_reach(text: str) -> tuple[str, list[str]]:
    """Read a value of --reach: a service or collection, and its destinations.

    Raises:
        InvalidError: one of the two is missing.
    """
    name, _, destinations = text.rpartition("=")
    if not name or not destinations:
        raise InvalidError("use NAME=DESTINATIONS, such as app=nodes:5432 or /Shared/shop=none")
    return name, [] if destinations == "none" else destinations.split(",")


def availability(flags: Flags) -> str:
    """Return the value of --availability in lower case; "" if the flag was not given.

    Raises:
        InvalidError: the value is none of `AVAILABILITIES`.
    """
    text = flags.text("availability")
    if "availability" in flags and text.lower() not in AVAILABILITIES:
        raise InvalidError(
            f'invalid availability "{text}", only active, pause and drain are supported'
        )
    return text.lower()


def external_ca(text: str) -> dict[str, object]:
    """Read the value of --external-ca: `protocol=cfssl,url=…[,cacert=CERTIFICATE]`.

    Raises:
        InvalidError: the protocol is unknown, or `protocol` or `url` is missing.
    """
    found: dict[str, object] = {}
    options: dict[str, str] = {}
    for key, value in csv_pairs(text):
        if key == "protocol":
            if value.lower() != "cfssl":
                raise InvalidError(f"unrecognized external CA protocol {value}")
            found["Protocol"] = "cfssl"
        elif key == "url":
            found["URL"] = value
        elif key == "cacert":
            found["CACert"] = value
        else:
            options[key] = value
    if "Protocol" not in found:
        raise InvalidError("the external-ca option needs a protocol= parameter")
    if "URL" not in found:
        raise InvalidError("the external-ca option needs a url= parameter")
    return {**found, "Options": options} if options else found
