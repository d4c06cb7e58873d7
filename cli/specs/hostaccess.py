"""The flags of services by which containers have more of their nodes. Pure."""

from __future__ import annotations

from typing import Any

from cli.parsing.flags import Flag, Flags, boolean
from proto.access.collections import API_ACCOUNT_LABEL
from proto.containers.hostaccess import DEVICES, GPUS, NAMESPACES, PRIVILEGED, gpus_of

FLAGS = (
    Flag(
        "api-account",
        "string",
        'Give the containers an API socket with the rights of this service account; "" for none',
    ),
    Flag(
        "device",
        "list",
        "Host devices to add to the containers, such as /dev/fuse or /dev/sda:/dev/xvda:r; "
        "replaces the current list",
        many=True,
    ),
    Flag(
        "gpus",
        "gpu-request",
        "GPUs to add to each container: all, a number, or device=0,1; 0 for none",
    ),
    Flag("ipc", "string", 'IPC namespace ("host", "private")'),
    Flag("pid", "string", 'Process namespace ("host", "private")'),
    Flag(
        "privileged",
        "",
        "Give extended privileges to the containers, including access to all host devices",
        "",
        boolean,
    ),
    Flag("uts", "string", 'UTS namespace ("host", "private")'),
)


def apply_host_access(container: dict[str, Any], flags: Flags) -> None:
    """Set the container's labels for these flags; one without an effect is removed."""
    chosen: dict[str, str] = {}
    if "api-account" in flags:
        chosen[API_ACCOUNT_LABEL] = flags.text("api-account")
    if "privileged" in flags:
        chosen[PRIVILEGED] = "true" if flags.is_on("privileged") else ""
    if "device" in flags:
        chosen[DEVICES] = ",".join(filter(None, flags.many("device")))
    if "gpus" in flags:
        chosen[GPUS] = flags.text("gpus") if gpus_of(flags.text("gpus")) else ""
    for kind, label in NAMESPACES.items():
        if kind in flags:
            chosen[label] = flags.text(kind).replace("private", "")
    if chosen:
        labels = {**(container.get("Labels") or {}), **chosen}
        for label in chosen:
            if not labels[label]:
                del labels[label]
        container["Labels"] = labels
