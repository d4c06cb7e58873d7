"""Carries out `RUN`: the daemon runs the container, and this process reads its output."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import shlex
import threading
from pathlib import Path

import msgspec

from proto.errors import InvalidError
from proto.ids import ContainerID
from proto.text import printable, printable_lines
from proto.validation.texts import split_extra_host
from worker.build import messages, plan
from worker.build.api import BuildRequest, StepOutput
from worker.build.files import overlay
from worker.build.files.stubs import remove_stubs
from worker.build.steps.mounts import StepMounts
from worker.build.steps.session import Report, Session
from worker.build.steps.snapshots import Snapshot, directories_of
from worker.build.steps.sources import Sources
from worker.images.formats.config import ImagePlatform
from worker.runtime.api import ContainerConfig, ExitStatus, LogConfig
from worker.runtime.directory import ContainerDirectory
from worker.runtime.exec import attach

OUTPUT_BYTES_MAX = 16 << 20
"""The output of one step that its client is sent."""
TAIL_LINES = 20
"""The last lines of output in the error of a failed step."""
_TAIL_BYTES = 4096
_COMMAND_CHARACTERS = 400
_HOSTNAME = "buildkitsandbox"
_BINFMT = Path("/proc/sys/fs/binfmt_misc")
# The names of QEMU's emulators that differ from Go's names of architectures.
_EMULATORS = {
    "amd64": "x86_64",
    "386": "i386",
    "arm64": "aarch64",
    "loong64": "loongarch64",
    "mips64le": "mips64el",
    "mipsle": "mipsel",
}
_ALSO_NATIVE = {("amd64", "386"), ("arm64", "arm")}


class RunSettings(msgspec.Struct, frozen=True):
    """What a command depends on besides its operation."""

    platform: ImagePlatform
    proxy_env: tuple[str, ...]
    ignores_cache: bool


def key_settings(request: BuildRequest, operation: plan.Run) -> dict[str, object]:
    """Return the options of a build that belong to the key of a command, by their descriptions."""
    return {
        "the network": operation.network or request.network,
        "the option --add-host": request.extra_hosts,
        "the host name": _hostname(request),
    }


def _hostname(request: BuildRequest) -> str:
    return request.build_args.get("BUILDKIT_SANDBOX_HOSTNAME") or _HOSTNAME


def check_platform(own: ImagePlatform, wanted: ImagePlatform, binfmt: Path = _BINFMT) -> None:
    """Refuse a platform whose programs this machine can neither run nor emulate."""
    machines = (own.machine.name, wanted.machine.name)
    if wanted.os == own.os and (machines[0] == machines[1] or machines in _ALSO_NATIVE):
        return
    name = _EMULATORS.get(machines[1], machines[1])
    entries = binfmt.glob(f"*{name}") if wanted.os == own.os else ()
    if not any(entry.read_text().startswith("enabled") for entry in entries):
        raise InvalidError(
            f"cannot run commands for {wanted} on this {own} node, which has no emulator for it: "
            "install qemu-user-static, build on a node of that platform, or cross-compile in a "
            "stage with FROM --platform=$BUILDPLATFORM"
        )


class Command:
    """One execution of a `RUN` instruction."""

    def __init__(
        self, session: Session, operation: plan.Run, settings: RunSettings, report: Report
    ) -> None:
        """Prepare to run an operation, whose output belongs to `report`."""
        self._session = session
        self._operation = operation
        self._settings = settings
        self._report = report
        self._tail = b""

    async def run(self, sources: Sources, below: Snapshot, place: Path) -> None:
        """Write a layer in `place`.

        Raises:
            SwarmError: the command cannot be run, has failed, or has reached a limit.
        """
        session = self._session
        check_platform(session.services.platform, self._settings.platform)
        layers = await directories_of(session, below)
        if not layers:
            (place / "empty").mkdir(0o755)
            layers = [str(place / "empty")]
        async with contextlib.AsyncExitStack() as stack:
            given = StepMounts(session, sources, stack)
            await given.prepare(self._operation.mounts, ignores_cache=self._settings.ignores_cache)
            await stack.enter_async_context(session.services.run_slots.hold(session.request.scope))
            call = messages.CreateStep(
                build=session.number,
                config=self._config(layers, given, place),
                files=tuple(given.files),
                network=self._operation.network or session.request.network,
            )
            await session.disk.guard(self._execute(call), written=place / overlay.UPPER)
        targets = [mount.target for mount in given.mounts]
        targets += (file.target for file in given.files if file.target)

        def clean(_: threading.Event) -> None:
            (place / "below").mkdir()
            with (
                overlay.mounted(layers, place / "below") as lower,
                overlay.opened(place / overlay.UPPER) as upper,
            ):
                remove_stubs(upper, lower, targets)

        await session.in_thread(clean)

    def _config(self, layers: list[str], given: StepMounts, place: Path) -> ContainerConfig:
        operation, request = self._operation, self._session.request
        hosts = map(split_extra_host, request.extra_hosts)
        return ContainerConfig(
            id=ContainerID(secrets.token_hex(32)),
            layers=tuple(layers),
            argv=operation.args,
            # A name alone removes the runtime's default, and later entries override earlier ones.
            env=("HOSTNAME", *self._settings.proxy_env, *given.env, *operation.env),
            working_dir=operation.working_dir,
            user=operation.user,
            hostname=_hostname(request),
            hosts=(
                *(f"{address} {name}" for name, address in hosts),
                f"127.0.0.1 {_hostname(request)}",
            ),
            mounts=tuple(given.mounts),
            log=LogConfig(driver="none"),
            ulimits=request.ulimits,
            shm_bytes=request.shm_size_bytes,
            step_directory=str(place),
        )

    async def _execute(self, call: messages.CreateStep) -> None:
        host, number, container_id = self._session.host, call.build, call.config.id
        try:
            directory = Path(await host.call(call, str))
            console = await attach.attach(ContainerDirectory(directory, directory))
            reading = asyncio.create_task(self._read(console))
            try:
                start = messages.RunStep(build=number, container_id=container_id)
                status: ExitStatus = await host.call(start, ExitStatus)
                await reading
            finally:
                reading.cancel()
                reading.add_done_callback(lambda _: console.close())
        finally:
            await host.release(messages.RemoveStep(build=number, container_id=container_id))
        if status.exit_code:
            raise InvalidError(self._failure(status))

    async def _read(self, console: attach.MonitorConsole) -> None:
        step, sent = self._report.step, 0
        while True:
            stream, data = await console.read()
            if not data:
                return
            self._tail = (self._tail + data)[-_TAIL_BYTES:]
            if sent < OUTPUT_BYTES_MAX:
                sent += len(data)
                if sent >= OUTPUT_BYTES_MAX:
                    data += b"\n[output clipped, log limit %d MiB reached]\n" % (sent >> 20)
                self._session.progress(
                    StepOutput(step=step, data=data, is_stderr=stream == "stderr")
                )
            await asyncio.sleep(0)  # Endless output must not keep the loop from other work.

    def _failure(self, status: ExitStatus) -> str:
        args = self._operation.args
        shown = printable(
            " ".join(args) if args[1:2] == ("-c",) else shlex.join(args), _COMMAND_CHARACTERS
        )
        text = f'process "{shown}" did not complete successfully: exit code: {status.exit_code}'
        if status.oom_killed:
            text += " (out of memory; the limit for builds is swarmd --build-memory)"
        elif status.cause:
            text += f" ({status.cause})"
        lines = self._tail.decode(errors="replace").splitlines()[-TAIL_LINES:]
        return "\n".join((text, *(f"> {printable_lines(line)}" for line in lines)))
