"""The entries of the commands for the registry's storage and cache in the table of `cli.main`."""

from __future__ import annotations

from cli.program import Entry

_BUCKET = "commands.storage.bucket"
_CACHE = "commands.storage.cache"
_LIST = Entry(_CACHE, "LIST", "List the cached images")

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {"registry": Entry("", "registry", "Configure the cluster's registry")},
    "registry": {
        "cache": Entry("", "registry cache", "Manage the pull-through cache for other registries"),
        "storage": Entry("", "registry storage", "Manage where the cluster's images are stored"),
    },
    "registry cache": {
        "disable": Entry(_CACHE, "DISABLE", "Stop caching, for some registries or for all"),
        "enable": Entry(_CACHE, "ENABLE", "Cache the images of some registries, or of all"),
        "inspect": Entry(_CACHE, "INSPECT", "Display the settings of the cache"),
        "ls": _LIST,
        "list": _LIST._replace(hidden=True),
        "rm": Entry(_CACHE, "REMOVE", "Remove images from the cache"),
    },
    "registry storage": {
        "inspect": Entry(_BUCKET, "INSPECT", "Display the storage, and the progress of a move"),
        "set": Entry(
            "", "registry storage set", "Move the images, or change the bucket's settings"
        ),
    },
    "registry storage set": {
        "local": Entry(_BUCKET, "SET_LOCAL", "Store images on the managers' disks"),
        "s3": Entry(_BUCKET, "SET_S3", "Store images in an S3-compatible bucket"),
    },
}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
