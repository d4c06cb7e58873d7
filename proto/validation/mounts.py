"""The rules for mounts, and for the options that are passed to mount(2). Pure.

Source: tmpfs(5); the options of mounts in the OCI runtime-spec, config.md.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from proto.errors import InvalidError
from proto.objects import Mount
from proto.services.choices import backup_labels_in
from proto.text import quoted
from proto.validation.texts import FILE_NAME_BYTES_MAX, check_length, check_line, check_path

MOUNTS_MAX = 100_000
"""The kernel's default for a mount namespace (fs.mount-max)."""
OPTIONS_BYTES_MAX = 4_095
"""mount(2) takes one page of options, and silently cuts off the rest."""

PROPAGATIONS = frozenset({"private", "rprivate", "shared", "rshared", "slave", "rslave"})
_MODE_MAX = 2**32 - 1
_FLAGS = PROPAGATIONS | {
    *("defaults", "ro", "rw", "suid", "nosuid", "dev", "nodev", "exec", "noexec", "sync", "async"),
    *("dirsync", "mand", "nomand", "atime", "noatime", "diratime", "nodiratime", "relatime"),
    *("norelatime", "strictatime", "nostrictatime", "lazytime", "nolazytime", "silent", "loud"),
    *("iversion", "noiversion", "symfollow", "nosymfollow", "unbindable", "tmpcopyup"),
    *("notmpcopyup", "inode32", "inode64", "noswap", "quota", "usrquota", "grpquota", "casefold"),
    *("strict_encoding", "seclabel", "acl", "noacl"),
}
_NUMBER = r"(?:[0-9]+|0x[0-9a-f]+)"
_TMPFS_OPTION = re.compile(
    rf"(?:size|nr_blocks|nr_inodes|(?:usr|grp)quota_(?:block|inode)_hardlimit)={_NUMBER}[kmgtpe%]?"
    rf"|(?:uid|gid)={_NUMBER}|mode=[0-7]+|(?:huge|mpol|casefold|(?:fs|def|root)?context)=\S+"
    # What follows a comma in the list of nodes of `mpol`, or in the categories of a context.
    r'|[0-9]+(?:-[0-9]+)?|c[0-9]+"?',
    re.IGNORECASE,
)


def check_mount(mount: Mount) -> None:
    """Reject a mount whose paths or options the kernel cannot take."""
    for path in (mount.source, mount.target, mount.volume_subpath):
        check_path(path)
    if mount.bind_propagation and mount.bind_propagation not in PROPAGATIONS:
        raise InvalidError(f"invalid bind propagation {quoted(mount.bind_propagation)}")
    if mount.tmpfs_mode > _MODE_MAX:
        raise InvalidError(f"the tmpfs mode {mount.tmpfs_mode:o} is not a file mode, such as 1777")
    check_tmpfs_options(",".join("=".join(option) for option in mount.tmpfs_options))
    check_volume_driver(mount.volume_driver.name)
    check_volume_options(mount.volume_driver.name, mount.volume_driver.options)


def check_tmpfs_options(text: str) -> None:
    """Reject options, separated by commas, that a tmpfs does not have."""
    check_length("the list of tmpfs options", text, OPTIONS_BYTES_MAX)
    check_line(text)
    for option in filter(None, text.split(",")):
        # With "r" before it, a flag also applies to the mounts below.
        is_flag = option in _FLAGS or option.removeprefix("r") in _FLAGS
        if not is_flag and not _TMPFS_OPTION.fullmatch(option):
            raise InvalidError(f"invalid tmpfs option {quoted(option)}")


def check_volume_driver(name: str) -> None:
    """Reject a name that no volume plugin's file can have."""
    check_line(name)
    check_length("the name of the volume driver", name, FILE_NAME_BYTES_MAX)


def check_volume_options(driver: str, options: Mapping[str, str]) -> None:
    """Reject options of a local volume that mount(2) cannot take; a plugin checks its own."""
    if driver in {"", "local"}:
        for name in ("type", "device", "o"):
            # The values are not shown, as `o` may have a password.
            check_length(f"the volume option {name}", options.get(name, ""), OPTIONS_BYTES_MAX)


def check_backup_labels(labels: Mapping[str, str]) -> None:
    """Refuse labels of a volume that no backup could follow.

    Raises:
        InvalidError: the message names the label.
    """
    if backup_labels_in(labels):
        from proto.volumes.backuplabels import parse_policy  # noqa: PLC0415 -- few volumes have them

        parse_policy(labels)
