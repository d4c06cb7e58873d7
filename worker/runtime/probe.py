"""Finds a container runtime that works on this machine.

The version of a program does not say whether it works: crun 1.8 refuses a machine on which both
versions of cgroups are mounted, and runc does not. So each candidate creates and removes a
container, by the same code that is used later. This takes 50 ms at the daemon's start. The
container's process is not started, so no image is needed.

The daemon must also start with a full disk, as users need it to remove images. Then the test
container is created in another directory. If there is no room either, the first installed program
is used without a test.

Source: crun `src/libcrun/cgroup-setup.c` for what it refuses.
"""

from __future__ import annotations

import asyncio
import hashlib
import shutil
from collections.abc import Sequence
from pathlib import Path

import structlog

from proto.clock import Clock
from proto.errors import RuntimeFailedError, reason_of
from proto.ids import ContainerID
from proto.system.nesting import lacks_nesting
from proto.text import printable
from worker.diskspace import full_disk
from worker.files import tree
from worker.runtime import conmon
from worker.runtime.api import ContainerConfig, ContainerLimits, LogConfig, Probe
from worker.runtime.conmon import Binaries
from worker.runtime.linux import spawn
from worker.runtime.oci import OciRuntime

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# crun is tried first, as it takes a quarter of runc's time and memory.
CANDIDATES = ("crun", "runc")
_LXC_REMEDY = (
    "This node is an LXC container, which needs nesting: on the host, run pct set ID --features "
    "nesting=1 (Proxmox) or set lxc.apparmor.allow_nesting = 1, and restart the container"
)
_PIDS = 8
_VERSION_BYTES_MAX = 4096
_VERSION_SECONDS_MAX = 10.0


async def probe(
    state_dir: Path,
    *,
    spare_dir: Path | None = None,
    candidates: Sequence[str] = CANDIDATES,
    cgroup_parent: str = "/swarm",
    clock: Clock | None = None,
) -> tuple[Binaries, Probe]:
    """Choose the first candidate that works.

    Args:
        state_dir: the directory for containers (`/var/lib/swarm`), in which the test is made.
        spare_dir: the directory for the test if the disk of `state_dir` is full.
        candidates: the names of runtimes, the preferred one first.
        cgroup_parent: the parent of the containers' cgroups.
        clock: the clock for the runtime.

    Raises:
        RuntimeFailedError: none works; the message has the reason for each, and the remedy.
    """
    monitor = shutil.which("conmon")
    if monitor is None:
        raise RuntimeFailedError(
            "cannot run containers: conmon is not installed (apt-get install conmon)"
        )
    reasons = []
    places = [state_dir] if spare_dir is None else [state_dir, spare_dir]
    if spare_dir is not None and (full := full_disk(state_dir)):
        # A test would only fail, and take time after which the managers mark this node as DOWN.
        reasons.append(full)
        places = [spare_dir]
    untried: Binaries | None = None
    for name in candidates:
        path = shutil.which(name)
        if path is None:
            reasons.append(f"{name} is not installed (apt-get install {name})")
            continue
        binaries = Binaries(name, path, monitor, await _version(path))
        for place in places:
            refusal = await _try(binaries, place, cgroup_parent, clock)
            if refusal is None:
                return binaries, _found(binaries, reasons)
            full = full_disk(place)
            culprit = await _version(monitor) if refusal == conmon.EXITED else binaries.version
            reasons.append(f"{culprit} failed: {full or refusal}")
            if not full:
                break
        else:
            untried = untried or binaries
    if untried is not None:
        return untried, _untried(untried, reasons)
    reason = "cannot run containers: " + "; ".join(reasons)
    if lacks_nesting():
        reason += f". {_LXC_REMEDY}"
    log.error("runtime_missing", reason=reason)
    raise RuntimeFailedError(reason)


def _found(binaries: Binaries, reasons: Sequence[str]) -> Probe:
    sentence = f"{binaries.version} can create containers on this node"
    if reasons:
        sentence += "; not used: " + "; ".join(reasons)
        log.warning("runtime_chosen", runtime=binaries.runtime, reason=sentence)
    else:
        log.info("runtime_chosen", runtime=binaries.runtime, reason=sentence)
    return Probe(works=True, reason=sentence)


def _untried(binaries: Binaries, reasons: Sequence[str]) -> Probe:
    sentence = f"{binaries.version} is used without a test: " + "; ".join(reasons)
    log.warning("runtime_chosen", runtime=binaries.runtime, reason=sentence)
    return Probe(works=True, reason=sentence)


async def _version(path: str) -> str:
    try:
        async with asyncio.timeout(_VERSION_SECONDS_MAX):
            finished = await spawn.run(
                [path, "--version"],
                environment=conmon.environment(),
                output_bytes_max=_VERSION_BYTES_MAX,
            )
    except TimeoutError:
        return Path(path).name  # The test will show what is wrong with the program.
    # "crun version 1.8.1", or the error of a program that cannot run.
    first = printable(finished.output.decode(errors="replace").partition("\n")[0].strip())
    name = Path(path).name
    if first.startswith(f"{name} version "):
        return first.replace(" version", "")
    return f"{name} ({first})" if first else name


async def _try(
    binaries: Binaries, state_dir: Path, cgroup_parent: str, clock: Clock | None
) -> str | None:
    """Create and remove a container; return why that failed, or None."""
    place = state_dir / "probe"
    layer = place / "layer"
    container_id = ContainerID(
        hashlib.sha256(f"probe {binaries.name} {state_dir}".encode()).hexdigest()
    )
    try:
        layer.mkdir(parents=True, exist_ok=True, mode=0o700)
        program = layer / "probe"
        program.write_bytes(b"")
        program.chmod(0o755)
        runtime = OciRuntime(
            place / "containers", place, binaries, cgroup_parent=cgroup_parent, clock=clock
        )
    except (OSError, RuntimeFailedError) as error:
        _clear(place)
        return str(error)
    failure = None
    try:
        await runtime.remove(container_id)
        await runtime.create(
            ContainerConfig(
                id=container_id,
                name="probe",
                layers=(str(layer),),
                argv=("/probe",),
                limits=ContainerLimits(pids=_PIDS),
                log=LogConfig(driver="none"),
            )
        )
        await runtime.remove(container_id)
    except RuntimeFailedError as error:
        failure = error.message
    finally:
        await runtime.close()
    # If the container could not be removed, its directory stays: something is mounted there.
    if not (place / "containers" / container_id).exists():
        _clear(place)
    return failure


def _clear(place: Path) -> None:
    """Remove the files of the test; the next start removes what is left."""
    try:
        tree.remove(place)
    except OSError as error:
        log.warning("trial_not_removed", path=str(place), error=reason_of(error))
