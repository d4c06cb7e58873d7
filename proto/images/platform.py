"""Names of operating systems and architectures, and which machine can run which programs. Pure.

The same architecture has several names: the kernel says x86_64, Debian and Go say amd64, and people
write either. `architecture_of` turns each of them into Go's name, which images and the Engine API
use. The command line imports this module, so it must not import anything that is slow to load.

Source: containerd's package `platforms`, whose rules Docker has; uname(2) for the kernel's names.
"""

from __future__ import annotations

from typing import NamedTuple

# From any common name to Go's name, with the variant that the common name implies.
_ARCHITECTURES = {
    "x86_64": ("amd64", ""),
    "x86-64": ("amd64", ""),
    "aarch64": ("arm64", "v8"),
    "armhf": ("arm", "v7"),
    "armel": ("arm", "v6"),
    "armv8l": ("arm", "v8"),
    "armv7l": ("arm", "v7"),
    "armv6l": ("arm", "v6"),
    "armv5tel": ("arm", "v5"),
    "armv5tejl": ("arm", "v5"),
    "i386": ("386", ""),
    "i486": ("386", ""),
    "i586": ("386", ""),
    "i686": ("386", ""),
    "loongarch64": ("loong64", ""),
}
_OPERATING_SYSTEMS = {"macos": "darwin"}
_KNOWN_SYSTEMS = frozenset(
    (
        *("aix", "android", "darwin", "dragonfly", "freebsd", "illumos", "ios", "js", "linux"),
        *("netbsd", "openbsd", "plan9", "solaris", "windows", "zos"),
    )
)
_KNOWN_ARCHITECTURES = frozenset(
    (
        *("386", "amd64", "arm", "armbe", "arm64", "arm64be", "loong64", "mips", "mipsle"),
        *("mips64", "mips64le", "ppc", "ppc64", "ppc64le", "riscv", "riscv64", "s390", "s390x"),
        *("sparc", "sparc64", "wasm"),
    )
)
# The variant that is meant if none is given.
_DEFAULT_VARIANTS = {"arm": "v7", "arm64": "v8", "amd64": "v1"}


class Architecture(NamedTuple):
    """An architecture by Go's name; `variant` is "" if there is none or it was not given."""

    name: str
    variant: str = ""

    @property
    def level(self) -> tuple[int, ...]:
        """The variant as numbers, which are higher for newer processors; () if there is none."""
        variant = self.variant or _DEFAULT_VARIANTS.get(self.name, "")
        numbers = variant.removeprefix("v").split(".")
        return tuple(map(int, numbers)) if all(map(_is_number, numbers)) else ()

    def runs(self, program: Architecture) -> bool:
        """Tell whether a machine of this architecture can run a program that was built for another.

        A newer variant runs programs for an older one. A program without a variant is assumed to
        run on all variants of its architecture.
        """
        if self.name != program.name:
            return False
        if not program.variant or self.variant == program.variant:
            return True
        return () != program.level <= self.level

    def includes(self, other: Architecture) -> bool:
        """Tell whether this name covers another one: `arm` covers armv7l, but not armv6l."""
        return self.name == other.name and (not self.variant or self.level == other.level)


def architecture_of(name: str, variant: str = "") -> Architecture:
    """Return the architecture that a common name means; an unknown name is kept as it is."""
    name, variant = name.lower(), variant.lower()
    known, implied = _ARCHITECTURES.get(name, (name, ""))
    if known in _DEFAULT_VARIANTS and _is_number(variant[:1]):
        variant = f"v{variant}"
    if (known, variant) == ("amd64", "v1"):
        variant = ""
    return Architecture(known, variant or implied)


def os_of(name: str) -> str:
    """Return Go's name of an operating system."""
    return _OPERATING_SYSTEMS.get(name.lower(), name.lower())


def is_known_os(name: str) -> bool:
    """Tell whether images can be for an operating system, by Go's name."""
    return name in _KNOWN_SYSTEMS


def is_known_architecture(name: str) -> bool:
    """Tell whether images can be for an architecture, by Go's name."""
    return name in _KNOWN_ARCHITECTURES


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit()
