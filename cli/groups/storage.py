"""The entries of the commands for the registry's storage and cache in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.storage.bucket
    import cli.commands.storage.cache
else:
    cli = LateName("cli")

_LIST = declare_command(cli.commands.storage.cache.LIST, "List the cached images")

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {"registry": Entry("", "registry", "Configure the cluster's registry")},
    "registry": {
        "cache": Entry("", "registry cache", "Manage the pull-through cache for other registries"),
        "storage": Entry("", "registry storage", "Manage where the cluster's images are stored"),
    },
    "registry cache": {
        "disable": declare_command(
            cli.commands.storage.cache.DISABLE, "Stop caching, for some registries or for all"
        ),
        "enable": declare_command(
            cli.commands.storage.cache.ENABLE, "Cache the images of some registries, or of all"
        ),
        "inspect": declare_command(
            cli.commands.storage.cache.INSPECT, "Display the settings of the cache"
        ),
        "ls": _LIST,
        "list": _LIST._replace(hidden=True),
        "rm": declare_command(cli.commands.storage.cache.REMOVE, "Remove images from the cache"),
    },
    "registry storage": {
        "inspect": declare_command(
            cli.commands.storage.bucket.INSPECT, "Display the storage, and the progress of a move"
        ),
        "set": Entry(
            "", "registry storage set", "Move the images, or change the bucket's settings"
        ),
    },
    "registry storage set": {
        "local": declare_command(
            cli.commands.storage.bucket.SET_LOCAL, "Store images on the managers' disks"
        ),
        "s3": declare_command(
            cli.commands.storage.bucket.SET_S3, "Store images in an S3-compatible bucket"
        ),
    },
}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
