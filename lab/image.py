"""Makes a small image from the machine's busybox, so that a lab needs no registry."""

from __future__ import annotations

import hashlib
import io
import json
import platform
import re
import subprocess
import tarfile
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from proto.errors import RuntimeFailedError

BUSYBOX = Path("/bin/busybox")
WEB_IMAGE = "web:1"
# As a container's first process the server itself would ignore the signal to end.
_SERVE = "trap 'exit 0' TERM INT; echo web $VERSION is up; httpd -f -p 80 -h /www & wait $!"
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
WHO = """#!/bin/sh
echo
echo $REMOTE_ADDR
"""
"""A page of busybox's web server that says whom it sees."""
ASK = r"""#!/bin/sh
asked=0; failed=0; told=0
while true; do
  printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 2 "$1" 80 | grep -q hello || failed=$((failed + 1))
  asked=$((asked + 1)); now=$(date +%s)
  [ $now = $told ] || { told=$now; echo $asked $failed; }
done
"""
"""A program that asks a web server as fast as it answers, and says how often, and in vain."""


def make_rootfs_tar(
    target: Path, *, page: str = "hello from swarm\n", busybox: Path | None = None
) -> None:
    """Write a root file system as a tar: busybox with all its applets, a user, and a web page.

    Args:
        target: the file to write.
        page: the text of /www/index.html.
        busybox: a static busybox to use in place of this machine's.

    Raises:
        RuntimeFailedError: there is no busybox on this machine.
    """
    if not BUSYBOX.exists():
        raise RuntimeFailedError(f"{BUSYBOX} is missing: apt-get install busybox-static")
    listed = subprocess.run(
        [str(BUSYBOX), "--list"], capture_output=True, text=True, check=True, timeout=10
    )
    with tarfile.open(target, "w") as tar:
        for name in ("bin", "etc", "dev", "proc", "sys", "root", "www", "www/cgi-bin", "tmp"):
            directory = tarfile.TarInfo(name)
            directory.type = tarfile.DIRTYPE
            directory.mode = 0o1777 if name == "tmp" else 0o755
            tar.addfile(directory)
        tar.add(busybox or BUSYBOX, "bin/busybox", filter=_as_root)
        for library in () if busybox else _libraries():
            tar.add(Path(library).resolve(), library, filter=_as_root)
        for applet in sorted(set(listed.stdout.split()) - {"busybox"}):
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type = tarfile.SYMTYPE
            link.linkname = "busybox"
            tar.addfile(link)
        _add_text(
            tar, "etc/passwd", "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1000::/www:/bin/sh\n"
        )
        _add_text(tar, "etc/group", "root:x:0:\nweb:x:1000:\n")
        _add_text(tar, "www/index.html", page)
        _add_text(tar, "www/cgi-bin/who", WHO, mode=0o755)
        _add_text(tar, "bin/ask", ASK, mode=0o755)


def make_web_archive(target: Path, *, busybox: Path | None = None, architecture: str = "") -> None:
    """Write the image `web:1`, a web server on port 80, in the format of `docker save`.

    For another architecture than this machine's, pass its name and its static busybox.

    Raises:
        RuntimeFailedError: there is no busybox on this machine.
    """
    with tempfile.TemporaryDirectory() as directory:
        layer = Path(directory) / "layer.tar"
        make_rootfs_tar(layer, busybox=busybox)
        machine = architecture or platform.machine()
        digest = hashlib.sha256(layer.read_bytes()).hexdigest()
        config = {
            "architecture": _ARCHITECTURES.get(machine, machine),
            "os": "linux",
            "created": datetime.fromtimestamp(BUSYBOX.stat().st_mtime, UTC).isoformat(),
            "config": {"Cmd": ["sh", "-c", _SERVE], "ExposedPorts": {"80/tcp": {}}},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        manifest = [{"Config": "config.json", "RepoTags": [WEB_IMAGE], "Layers": [layer.name]}]
        with tarfile.open(target, "w") as tar:
            tar.add(layer, layer.name)
            _add_text(tar, "config.json", json.dumps(config))
            _add_text(tar, "manifest.json", json.dumps(manifest))


def _libraries() -> list[str]:
    """Return the shared libraries that busybox needs; a static one needs none."""
    listed = subprocess.run(
        ["ldd", str(BUSYBOX)], capture_output=True, text=True, check=False, timeout=30
    )
    return re.findall(r"(/\S+) \(0x", listed.stdout)


def _as_root(info: tarfile.TarInfo) -> tarfile.TarInfo:
    info.uid = info.gid = 0
    info.mode = 0o755
    return info


def _add_text(tar: tarfile.TarFile, name: str, text: str, *, mode: int = 0o644) -> None:
    info = tarfile.TarInfo(name)
    info.size = len(text.encode())
    info.mode = mode
    tar.addfile(info, io.BytesIO(text.encode()))
