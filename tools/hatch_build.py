"""The build hook that puts the web UI into a wheel.

It builds the UI with npm in a temporary directory. If that is not possible, the wheel has no UI,
which a cluster does not need; with SWARM_REQUIRE_UI=1 that is an error.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

STATIC = "engine/ui/static"
SECONDS_MAX = 900


def _run(directory: Path, *command: str) -> None:
    subprocess.run(command, cwd=directory, check=True, timeout=SECONDS_MAX)


def _has_packages(source: Path) -> bool:
    """Tell whether `make setup` has installed the packages of the present lock file."""
    stamp, lock = source / "node_modules/.installed", source / "package-lock.json"
    return stamp.exists() and stamp.read_bytes() == lock.read_bytes()


def _build(source: Path, scratch: Path) -> Path:
    if not _has_packages(source):
        ignored = shutil.ignore_patterns("node_modules")
        source = shutil.copytree(source, scratch / "ui", ignore=ignored)
        _run(source, "npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
    _run(source, "npm", "run", "build", "--", str(scratch / "static"))
    return scratch / "static"


class WebUiHook(BuildHookInterface):
    """Adds `engine/ui/static` to a wheel."""

    _scratch = ""

    def initialize(self, version: str, build_data: dict) -> None:
        """Build the files; an editable installation uses those of `make setup`."""
        if version == "editable":
            return
        self._scratch = tempfile.mkdtemp(prefix="swarm-ui-")
        try:
            built = _build(Path(self.root, "ui"), Path(self._scratch))
        except (OSError, subprocess.SubprocessError) as error:
            if os.environ.get("SWARM_REQUIRE_UI") == "1":
                shutil.rmtree(self._scratch)
                raise
            self.app.display_warning(f"The web UI is left out, as npm could not build it: {error}")
        else:
            build_data["force_include"][str(built)] = STATIC

    def finalize(self, _version: str, _build_data: dict, _artifact_path: str) -> None:
        """Remove the temporary directory."""
        if self._scratch:
            shutil.rmtree(self._scratch)
