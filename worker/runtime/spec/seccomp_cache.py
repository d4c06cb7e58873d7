"""Caches the seccomp filters that crun compiles.

crun takes 35 ms of processor time to compile the default profile, which is more than all other
steps of a creation together, and Debian's crun is built without its own cache. crun writes the
result into its state directory, and can use such a result for another container (annotation
`run.oci.seccomp_bpf_data`). The profile stays in the config, so a crun without this feature still
works, but more slowly. The filter is passed on unchanged, and the cache is in memory only.

Source: crun.1, "run.oci.seccomp_bpf_data"; crun `src/libcrun/seccomp.c`.
"""

from __future__ import annotations

import base64
from pathlib import Path

import msgspec

ANNOTATION = "run.oci.seccomp_bpf_data"
_FILE = "seccomp.bpf"
# The size of the cache. Each set of capabilities and each custom profile has its own filter.
_FILTERS_MAX = 32
_INSTRUCTION_BYTES = 8


class FilterCache:
    """The compiled filters of one runtime program, by their profiles."""

    def __init__(self, runtime_name: str) -> None:
        """Create an empty cache, which is only used for crun."""
        self._is_in_use = runtime_name == "crun"
        self._filters: dict[bytes, str] = {}

    def annotations(self, profile: msgspec.Raw | None) -> dict[str, str]:
        """Return the annotations with the compiled filter; they are empty if it is not cached."""
        known = None if profile is None else self._filters.get(bytes(profile))
        return {} if known is None else {ANNOTATION: known}

    def learn(self, profile: msgspec.Raw | None, state_directory: Path) -> None:
        """Add the filter that crun has just compiled for a container."""
        if not self._is_in_use or profile is None or bytes(profile) in self._filters:
            return
        try:
            compiled = (state_directory / _FILE).read_bytes()
        except FileNotFoundError:
            return
        if not compiled or len(compiled) % _INSTRUCTION_BYTES:
            return
        if len(self._filters) >= _FILTERS_MAX:
            del self._filters[next(iter(self._filters))]
        self._filters[bytes(profile)] = base64.b64encode(compiled).decode()
