"""Layers on a node that is in a user namespace, as an unprivileged LXC container is."""

import subprocess
import sys
import tarfile

from tests.support import needs
from tests.support.mockregistry import layer

INSIDE = """
import pathlib, shutil, sys, threading
from worker.images.layers.unpack import unpack_blob
from worker.runtime.mounts import rootfs
top = pathlib.Path(sys.argv[1])
for name in ("low", "high"):
    (top / name).mkdir()
    unpack_blob(top / f"{name}.tar", top / name, name, threading.Event())
rootfs.mount([f"{top}/low", f"{top}/high"], top)
shutil.rmtree(top / "rootfs/cache")
(top / "rootfs/cache").mkdir()
print(*sorted(path.name for path in top.glob("rootfs/*/*")))
"""


def test_whiteouts_apply_and_a_layer_cannot_set_overlay_attributes(tmp_path):
    """A container can also replace a directory of its image."""
    needs.root()
    low = ("cache/stale", "www/old", "etc/kept", "etc/gone")
    high = ("www/.wh..wh..opq", "www/new", "etc/.wh.gone")
    for name, paths in (("low", low), ("high", high)):
        (tmp_path / f"{name}.tar").write_bytes(layer(dict.fromkeys(paths, b"")))
    with tarfile.open(tmp_path / "high.tar", "a") as tar:
        etc = tarfile.TarInfo("etc")
        etc.type, etc.pax_headers = tarfile.DIRTYPE, {"SCHILY.xattr.user.overlay.opaque": "y"}
        tar.addfile(etc)
    command = ("unshare", "--map-root-user", "--mount", sys.executable, "-c", INSIDE, tmp_path)
    assert subprocess.check_output(command, text=True, timeout=120) == "kept new\n"
