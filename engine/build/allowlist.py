"""The options of a build that a caller without `host.access` may give. Pure.

Whatever is not listed as allowed needs that permission. The options that are known to need it are
listed too, so that a test notices a new one. Each function returns the options that do.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from manager.access.servicelist import SAFE_ULIMITS
from worker.build.api import BuildRequest

# The limits of one build are ignored with a warning: all builds share those of the node.
_IGNORED_LIMITS = "memory memswap cpushares cpusetcpus cpusetmems cpuperiod cpuquota"

QUERY = frozenset(
    f"""t dockerfile remote q nocache cachefrom pull rm forcerm buildargs labels target platform
    shmsize ulimits extrahosts networkmode outputs version session buildid squash isolation builder
    collection accept ask {_IGNORED_LIMITS}""".split()
)
"""The parameters of `POST /build`. A client may send its user's consent with every change."""
HOST_QUERY = frozenset({"cgroupparent", "securityopt"})

FRONTEND = frozenset(
    f"""filename target platform multi-platform no-cache image-resolve-mode cache-from cache-imports
    force-network-mode add-hosts shm-size ulimit hostname context contextkey contextsubdir
    dockerfilekey source cmdline requestid frontend.caps build-arg: label: context: input-metadata:
    local-sessionid: sharedkey: attest: vcs: {_IGNORED_LIMITS}""".split()
)
"""The options of the Dockerfile frontend; one that ends in a colon is a prefix."""
HOST_FRONTEND = frozenset({"cgroup-parent"})

EXPORTERS = frozenset({"", "moby", "image", "local", "tar"})
"""The outputs. None of them writes a file of the node: the client receives the files."""

FIELDS = frozenset(
    [
        "dockerfile",
        "dockerfile_name",
        "tags",
        "target",
        "platform",
        "build_args",
        "labels",
        "contexts",
        "no_cache",
        "no_cache_stages",
        "pull",
        "cache_from",
        "extra_hosts",
        "shm_size_bytes",
        "push",
        "local",
    ]
)
"""The fields of `BuildRequest`, to which the options of all clients are converted."""
OWN_FIELDS = frozenset({"scope", "access"})
"""Those that no client sets."""
NETWORKS = frozenset({"default", "none"})

_EMPTY = frozenset({"", "null", "[]"})


def of_query(query: Mapping[str, Sequence[str]]) -> list[str]:
    """Check the parameters of `POST /build`; clients also send those that are not set."""
    return [name for name in query if name not in QUERY and not _EMPTY.issuperset(query[name])]


def of_frontend(given: Mapping[str, str], exporter: str, entitlements: Iterable[str]) -> list[str]:
    """Check what a client of BuildKit asks for. Every entitlement is a privilege on the node."""
    options = (name for name in sorted(given) if "".join(name.partition(":")[:2]) not in FRONTEND)
    return [
        *(name for name in options if given[name]),
        *([] if exporter in EXPORTERS else [f"the output {exporter}"]),
        *(f"the entitlement {name}" for name in entitlements),
    ]


def of_request(request: BuildRequest) -> list[str]:
    """Check the converted options."""
    found = [] if request.network in NETWORKS else [f"the network {request.network}"]
    found += (
        f"the ulimit {name}" for name, _, _ in request.ulimits if name.lower() not in SAFE_ULIMITS
    )
    for field in msgspec.structs.fields(request):
        is_known = field.name in FIELDS | OWN_FIELDS | {"network", "ulimits"}
        if not is_known and getattr(request, field.name):
            found.append(field.name)
    return found
