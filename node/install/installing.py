"""Carries out `swarmd --install-units`: what the Debian package sets up, for pipx installations.

All checks come before the first change, each file is replaced in one step, and a second run changes
only what differs. It never starts or restarts the daemon.
"""

from __future__ import annotations

import grp
import os
import stat
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from pathlib import Path

from node.install.requirements import find_problems
from node.install.units import CONFIG_FILE, MARK, PlannedFile, planned_files, planned_links
from node.settings.configtext import default_text
from node.settings.options import JSON_FILE, make_parser
from proto.errors import ConflictError, InvalidError, RuntimeFailedError, reason_of
from worker.runtime.probe import CANDIDATES

_FILES = Path(__file__).with_name("files")
_PACKAGED_UNIT = Path("/usr/lib/systemd/system/swarmd.service")
_GROUP = "swarm"
_COMMAND_SECONDS_MAX = 300


def install_units() -> Iterator[str]:
    """Set the machine up; yield a line for each change, then what is left to do.

    Raises:
        SwarmError: the installation would be unsafe or overwrite others' files, or a command fails.
        OSError: a file cannot be written.
    """
    programs = sysconfig.get_path("scripts")
    environment = sorted({sys.prefix, sys.base_prefix})
    texts = {path.name: path.read_text() for path in _FILES.iterdir() if path.is_file()}
    files = planned_files(texts, programs, environment, default_text(make_parser()))
    _check(files, Path(programs, "swarmd"))
    os.umask(0o022)
    try:
        grp.getgrnam(_GROUP)
    except KeyError:
        _run("groupadd", "--system", _GROUP)
        yield f"created the group {_GROUP}"
    for file in files:
        if _is_due(file):
            _write(file)
            yield f"wrote {file.path}"
    for name, target in planned_links(programs).items():
        if not os.path.lexists(name):
            yield _link(Path(name), target)
    if Path("/run/systemd/system").is_dir():  # Source: sd_booted(3).
        _run("systemctl", "daemon-reload")
    for problem in find_problems(CANDIDATES):
        yield f"missing: {problem.text}"
    yield "Start the node with: systemctl enable --now swarmd.socket swarmd.service"
    yield "Before an upgrade:   systemctl stop swarmd.socket swarmd"


def _check(files: Sequence[PlannedFile], daemon: Path) -> None:
    if os.geteuid() != 0:
        raise InvalidError("only root can install units; run it with sudo")
    if _PACKAGED_UNIT.exists():
        raise ConflictError(
            f"a package has already installed {_PACKAGED_UNIT}; use that, or remove the package"
        )
    if not daemon.is_file():
        raise InvalidError(f"{daemon} does not exist; install Swarm with pipx")
    for path in (daemon, Path(sys.executable), Path(os.__file__), _FILES):
        if unsafe := writable_by_others(path.resolve()):
            raise InvalidError(
                f"systemd would run {daemon} as root, but another user can change {unsafe}; "
                "install Swarm as root: sudo PIPX_HOME=/opt/pipx PIPX_BIN_DIR=/usr/local/bin "
                "pipx install ..."
            )
    for file in files:
        path = Path(file.path)
        if file.is_setting or not os.path.lexists(path):
            continue
        if path.is_symlink() or MARK not in path.read_text(errors="replace"):
            raise ConflictError(
                f"{path} exists and was not written by --install-units; move it away (or unmask "
                "the unit), and keep your own settings in a drop-in (systemctl edit)"
            )


def writable_by_others(path: Path) -> Path | None:
    """Return the file, or a directory above it, that somebody other than root can change."""
    for part in (path, *path.parents):
        found = part.stat()
        is_open = found.st_mode & stat.S_IWOTH or (found.st_mode & stat.S_IWGRP and found.st_gid)
        if found.st_uid or (is_open and not found.st_mode & stat.S_ISVTX):
            return part
    return None


def _is_due(file: PlannedFile) -> bool:
    path = Path(file.path)
    if file.path == CONFIG_FILE and JSON_FILE.exists():
        return False  # The daemon refuses to start with both.
    return not os.path.lexists(path) or (not file.is_setting and path.read_text() != file.text)


def _write(file: PlannedFile) -> None:
    path = Path(file.path)
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f".{path.name}.new")
    with draft.open("w") as opened:
        try:
            opened.write(file.text)
            opened.flush()
            os.fsync(opened.fileno())
            draft.chmod(file.mode)
            draft.replace(path)
        except OSError:
            draft.unlink()
            raise


def _link(path: Path, target: str) -> str:
    try:
        path.symlink_to(target)
    except OSError as error:  # Some systems have a read-only /usr; the node works without the link.
        return f"cannot create {path}, which ssh:// addresses need: {reason_of(error)}"
    return f"linked {path} to {target}"


def _run(*command: str) -> None:
    try:
        subprocess.run(
            command, capture_output=True, text=True, check=True, timeout=_COMMAND_SECONDS_MAX
        )
    except (OSError, subprocess.SubprocessError) as error:
        said = error.stderr.strip() if isinstance(error, subprocess.CalledProcessError) else ""
        reason = said or reason_of(error)
        raise RuntimeFailedError(
            f"`{' '.join(command)}` failed: {reason}; fix this and run --install-units again"
        ) from error
