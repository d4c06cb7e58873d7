"""The steps that a caller without `host.access` may run. Pure.

The rules apply to the plan, so they also cover the `ONBUILD` triggers of a base image.
A field that is not listed needs that permission if it is set.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from worker.build import plan


def _fields(names: str) -> frozenset[str]:
    return frozenset(names.split())


ALLOWED: Mapping[type, frozenset[str]] = {
    plan.Run: _fields("args env working_dir user network mounts"),
    plan.Copy: _fields("items destination chown chmod link parents exclude"),
    plan.MakeDirectory: _fields("path user"),
    plan.BindMount: _fields("target source path read_only"),
    plan.CacheMount: _fields("target id sharing read_only source path mode uid gid"),
    plan.TmpfsMount: _fields("target size_bytes"),
    plan.SecretMount: _fields("id target env required mode uid gid"),
    plan.SshMount: _fields("id target required mode uid gid"),
}
"""No source is a path of the node: it is the client's, an image, a stage or a checked URL."""
NETWORKS = frozenset({"", "none"})


def host_options(operation: plan.Operation) -> list[str]:
    """Return what needs `host.access` in a step."""
    parts: list[msgspec.Struct] = [operation]
    found = []
    if isinstance(operation, plan.Run):
        parts += operation.mounts
        found += [] if operation.network in NETWORKS else [f"RUN --network={operation.network}"]
    for part in parts:
        allowed = ALLOWED.get(type(part), frozenset())
        found += (
            name for name in part.__struct_fields__ if name not in allowed and getattr(part, name)
        )
    return found
