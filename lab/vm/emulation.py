"""Runs arm64 programs on this x86-64 machine, to build the disks of arm64 VMs.

The kernel starts qemu's user-mode emulator for them through binfmt_misc. The handler is registered
in a user namespace of its own, which has separate handlers since Linux 6.7, so the machine's are
never changed. Older kernels refuse that mount. Debian's package of the emulator is unpacked and not
installed, because installing it would register handlers for the whole machine.
"""

from __future__ import annotations

from pathlib import Path

# Source: the ELF specification. A 64-bit little-endian executable or shared object for EM_AARCH64.
_MAGIC = r"\x7fELF\x02\x01\x01" + r"\x00" * 9 + r"\x02\x00\xb7\x00"
_MASK = r"\xff" * 7 + r"\x00" + r"\xff" * 8 + r"\xfe\xff\xff\xff"

# Since Debian 13 the static program is in qemu-user, and the other package links to it.
_UNPACK = """
cd "$1"
apt-get download -q -o APT::Sandbox::User=root qemu-user-static qemu-user
for package in *.deb; do dpkg-deb --extract "$package" .; done
cp -L usr/bin/qemu-aarch64-static emulator
mv emulator "$2"
"""

# Arguments: the handler, then the command. The namespace maps each ID to itself. It lasts as long
# as `sleep`, which ends with the PID namespace.
_REGISTER = r"""
unshare --user --mount sleep infinity &
holder=$!
while [ "$(readlink /proc/$holder/ns/user)" = "$(readlink /proc/self/ns/user)" ]; do sleep 0.1; done
for map in uid_map gid_map; do echo '0 0 4294967295' >/proc/$holder/$map; done
nsenter --user --mount --target $holder sh -ec '
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc ||
        { echo "arm64 disks need Linux 6.7 or newer, with binfmt_misc" >&2; exit 1; }
    printf %s "$1" >/proc/sys/fs/binfmt_misc/register' register "$1"
shift
export EMULATED="nsenter --user --target $holder" QEMU_CPU=cortex-a72
"$@"
"""


def unpack_command(scratch: Path, emulator: Path) -> list[str]:
    """Return the command that downloads the emulator to the path `emulator`."""
    return ["sh", "-ec", _UNPACK, "unpack", str(scratch), str(emulator)]


def wrap_command(emulator: Path, *command: str) -> list[str]:
    """Return a command line in which `$EMULATED PROGRAM` can run arm64 programs.

    It must run in a PID namespace of its own.
    """
    # With the flag F the kernel opens the emulator at once, so a chroot needs no copy of it.
    handler = f":arm64:M::{_MAGIC}:{_MASK}:{emulator}:F"
    return ["sh", "-ec", _REGISTER, "emulate", handler, *command]
