"""The first steps of the resolver's process and of the opener's."""

import os
import resource

_STANDARD_STREAMS = 3


def prepare_process() -> None:
    """Let go of the daemon's descriptors and directory, and allow as many sockets as possible."""
    # Not one range up to the limit: a Python built without close_range(2), as the package's is,
    # makes a system call for each number, and the limit is a million or a billion.
    for descriptor in map(int, os.listdir("/proc/self/fd")):  # noqa: PTH208 -- pathlib costs memory
        if descriptor >= _STANDARD_STREAMS:
            os.closerange(descriptor, descriptor + 1)  # That of the listing is closed already.
    os.chdir("/")
    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
