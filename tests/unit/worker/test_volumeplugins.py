"""Volumes of plugins, and of file systems that are mounted while containers use them."""

import contextlib
import json
import re
import socket
import socketserver
import ssl
import subprocess
import threading
import time

import pytest

from proto.errors import InvalidError, NotFoundError, RuntimeFailedError
from proto.ids import ContainerID
from tests.support.plugins import Handler, Server
from worker.task.container import VolumeRequest
from worker.volume import plugins as volumeplugins
from worker.volume.options import VolumeFilesystem, directory_of, filesystem_of
from worker.volume.plugins import RefusedByPluginError, VolumePlugin, plugin_names
from worker.volume.store import VolumeStore

C1, C2 = ContainerID("c" * 64), ContainerID("d" * 64)


@pytest.fixture
def plugin(tmp_path, monkeypatch):
    """A plugin named `disks`, which keeps its volumes in a directory."""
    sockets = tmp_path / "plugins"
    sockets.mkdir()
    monkeypatch.setattr(volumeplugins, "SOCKETS", sockets)
    monkeypatch.setattr(Handler, "directory", tmp_path / "disks", raising=False)
    monkeypatch.setattr(Handler, "calls", [])
    monkeypatch.setattr(Handler, "users", {})
    (tmp_path / "disks").mkdir()
    with Server(str(sockets / "disks.sock"), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield sockets / "disks.sock"
        server.shutdown()
        thread.join()


@pytest.mark.usefixtures("plugin")
def test_the_life_of_a_volume(tmp_path):
    """The plugin learns of each container that begins and ends to use it."""
    assert plugin_names() == ("disks",)
    store = VolumeStore(tmp_path / "state")
    store.create("data", now=1.0, driver="disks", options={"size": "1"})
    request = VolumeRequest(name="data")
    assert store.is_slow(request)
    for container in (C1, C2):
        assert store.resolve(request, container, 2.0).path == str(tmp_path / "disks/data")
    assert Handler.users == {"data": {C1, C2}}
    assert (store.inspect("data").driver, store.inspect("data").mountpoint) == (
        "disks",
        str(tmp_path / "disks/data"),
    )
    with pytest.raises(RefusedByPluginError, match="Remove: volume is in use"):
        store.remove("data")
    for container in (C1, C2):
        assert store.has_mounts(container)
        # Another daemon may do it.
        VolumeStore(tmp_path / "state").release(container)
        assert not store.has_mounts(container)
    assert Handler.users == {"data": set()}
    store.remove("data")
    assert store.all() == []
    assert not (tmp_path / "disks/data").exists()


def test_a_volume_that_the_plugin_has_already(plugin, tmp_path):
    """It is taken, and not created again; others are listed, and nothing is stored of them."""
    (tmp_path / "disks/old").mkdir()
    VolumeStore(tmp_path / "state").create("old", now=1.0, driver="disks")
    assert [call[0] for call in Handler.calls] == ["Activate", "Get"]
    (tmp_path / "disks/elsewhere").mkdir()
    store = VolumeStore(tmp_path / "state")
    listed, warnings = store.listed()
    assert [(one.name, one.driver) for one in listed] == [
        *(("elsewhere", "disks"), ("old", "disks"))
    ]
    assert warnings == ()
    assert store.find("elsewhere").driver == "disks"
    assert [one.name for one in store.all()] == ["old"]
    # A container need not say whose volume it wants.
    wanted = VolumeRequest(name="elsewhere")
    assert store.is_slow(wanted)
    assert store.resolve(wanted, C1, 2.0).path == str(tmp_path / "disks/elsewhere")
    store.release(C1)
    store.remove("elsewhere")
    assert not (tmp_path / "disks/elsewhere").exists()
    with pytest.raises(NotFoundError, match="get elsewhere: no such volume"):
        store.find("elsewhere")
    plugin.unlink()
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(plugin))
        listed, warnings = store.listed()
        assert [one.name for one in listed] == ["old"]
        assert "disks is not responding" in warnings[0]
        assert store.find("old").driver == "disks"


@pytest.mark.usefixtures("plugin")
def test_a_volume_that_was_removed_elsewhere(tmp_path):
    """It is not listed any more, and made anew for the next container that wants it."""
    store = VolumeStore(tmp_path / "state")
    for name in ("listed", "wanted"):
        store.create(name, now=1.0, driver="disks")
        (tmp_path / "disks" / name).rmdir()
    assert store.resolve(VolumeRequest(name="wanted"), C1, 2.0).path == str(
        tmp_path / "disks/wanted"
    )
    with pytest.raises(NotFoundError):
        store.find("listed")
    assert [one.name for one in store.listed()[0]] == ["wanted"]
    assert [one.name for one in store.all()] == ["wanted"]


@pytest.mark.usefixtures("plugin")
def test_a_disk_that_cannot_remember_who_has_a_volume(tmp_path):
    """The volume is not mounted then, or nobody would give it back."""
    store = VolumeStore(tmp_path / "state")
    store.create("data", now=1.0, driver="disks")
    (tmp_path / "state/mounted").touch()
    with pytest.raises(RuntimeFailedError, match="cannot mount volume data: Not a directory"):
        store.resolve(VolumeRequest(name="data"), C1, 2.0)
    assert "Mount" not in [call[0] for call in Handler.calls]


def test_a_plugin_that_hangs_or_dies(plugin, tmp_path):
    """The sentence names it; what it has can be forgotten all the same."""
    slow = VolumePlugin("disks", seconds_max=0.05)
    with pytest.raises(RuntimeFailedError, match=r"disks did not respond within 0.05 s"):
        slow.create("data", {"hang": "0.3"})
    store = VolumeStore(tmp_path / "state")
    store.create("mine", now=1.0, driver="disks")
    store.resolve(VolumeRequest(name="mine"), C1, 2.0)
    plugin.unlink()
    with pytest.raises(NotFoundError, match='plugin "disks" not found'):
        store.resolve(VolumeRequest(name="mine"), C2, 2.0)
    assert not store.has_mounts(C2)
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(plugin))
    with pytest.raises(RuntimeFailedError, match=r"disks is not responding .*Connection refused"):
        store.resolve(VolumeRequest(name="mine"), C2, 2.0)
    store.release(C1)
    assert not store.has_mounts(C1)
    with pytest.raises(RuntimeFailedError, match="is not responding"):
        store.remove("mine")
    store.remove_by_plugin("mine", is_forced=True)
    store.delete(store.set_aside("mine"))
    assert store.all() == []


@pytest.mark.parametrize(
    ("head", "more"),
    [
        (b"", b"HTTP/1.1 100 Continue\r\n\r\n"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n", b" "),
    ],
)
def test_an_answer_without_an_end(tmp_path, monkeypatch, head, more):
    """The whole answer has to be there in time, not only each piece of it."""
    monkeypatch.setattr(volumeplugins, "SOCKETS", tmp_path)

    def drip():
        connection, _ = server.accept()
        with connection, contextlib.suppress(OSError):
            connection.sendall(head)
            while True:
                connection.sendall(more)
                time.sleep(0.01)  # Python 3.14 would give up after 100 interim responses.

    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(tmp_path / "endless.sock"))
        server.listen()
        dripping = threading.Thread(target=drip)
        dripping.start()
        with pytest.raises(RuntimeFailedError, match=r"endless did not respond within 0.2 s"):
            VolumePlugin("endless", seconds_max=0.2).volumes()
        dripping.join()


def test_file_systems():
    """Their options are those of mount(8); the kernel takes flags and texts."""
    options = {"type": "nfs", "device": ":/export", "o": "addr=server,ro,noatime,nfsvers=4,rw"}
    assert filesystem_of("v", options) == VolumeFilesystem(
        "nfs", ":/export", 0x1 | 0x400, ("nfsvers=4",), "server"
    )
    bind = {"type": "none", "o": "bind", "device": "/srv"}
    assert (filesystem_of("v", bind), directory_of(bind)) == (None, "/srv")
    assert directory_of(options) == ""


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"type": "tmpfs"}, 'missing required option: "device"'),
        ({"size": "1g", "type": "tmpfs", "device": "tmpfs"}, 'invalid option "size"'),
        ({"type": "none", "device": "/srv"}, "type=none, o=bind and device=/path"),
        ({"o": "bind,ro", "device": "/srv"}, "to make it read-only, set that on the mount"),
    ],
)
def test_options_that_cannot_be(options, sentence):
    """Each sentence says what is missing, or what to write."""
    with pytest.raises(InvalidError, match=re.escape(sentence)):
        filesystem_of("v", options)


@contextlib.contextmanager
def tcp_plugin(context=None):
    """Serve the plugin on loopback, and yield its port."""
    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def specs(plugin, tmp_path, monkeypatch):
    """The directory of spec files. Answers have null and lower-case keys, as Go allows."""
    directory = plugin.parent.with_name("specs")
    (directory / "far").mkdir(parents=True)
    monkeypatch.setattr(volumeplugins, "SPECS", (directory,))
    answer = {"Err": None, "volumes": [{"name": tmp_path.name, "Mountpoint": None}]}
    monkeypatch.setattr(Handler, "_answer", lambda *_: answer)
    return directory


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("far.spec", "tcp://127.0.0.1:PORT\n"),
        ("far/far.json", '{"Name": "far", "Addr": "http://127.0.0.1:PORT", "TLSConfig": null}'),
    ],
)
def test_a_plugin_that_a_file_names(specs, tmp_path, file, text):
    """It is listed, and reached by TCP."""
    with tcp_plugin() as port:
        (specs / file).write_text(text.replace("PORT", str(port)))
        assert plugin_names() == ("disks", "far")
        assert [one.name for one in VolumePlugin("far").volumes()] == [tmp_path.name]


def test_a_plugin_with_tls_is_verified(specs, tmp_path):
    """It works with its CA, and not without."""
    key, certificate = tmp_path / "key.pem", tmp_path / "cert.pem"
    command = (
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=far -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run([*command.split(), "-keyout", key, "-out", certificate], check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with tcp_plugin(context) as port:
        spec = {"Addr": f"https://127.0.0.1:{port}"}
        (specs / "far.json").write_text(json.dumps(spec))
        with pytest.raises(RuntimeFailedError, match="certificate"):
            VolumePlugin("far").volumes()
        spec["TLSConfig"] = {"CAFile": str(certificate)}
        (specs / "far.json").write_text(json.dumps(spec))
        assert len(VolumePlugin("far").volumes()) == 1


@pytest.mark.parametrize(
    ("file", "text"),
    [("far.spec", "/a/path"), ("far.spec", "tcp://127.0.0.1:x"), ("far.json", "{")],
)
def test_a_malformed_plugin_file_is_named(specs, file, text):
    """The error is not "plugin not found"."""
    (specs / file).write_text(text)
    with pytest.raises(RuntimeFailedError, match=f"plugin file .*{file}"):
        VolumePlugin("far").volumes()
