"""Speaks Docker's volume-plugin protocol with programs of the node. All functions block.

A plugin listens on a socket that is named after it, `/run/docker/plugins/NAME.sock`, or at the
address in a file `/etc/docker/plugins/NAME.spec` or `NAME.json`. It gets requests with JSON, and an
answer's `Err` has its errors. A plugin that does not answer in time only delays whoever needs the
volume.

Source: Docker's documentation, "Docker Plugin API" and "Docker volume plugins".
"""

from __future__ import annotations

import itertools
import re
import ssl
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit
lazy import http.client

import msgspec

from proto.errors import InvalidError, NotFoundError, RuntimeFailedError, reason_of
from proto.system.paths import is_directory
from proto.text import quoted
lazy from worker.volume.plugin_connection import PluginConnection

SOCKETS = Path("/run/docker/plugins")
SPECS = (Path("/etc/docker/plugins"), Path("/usr/lib/docker/plugins"))
ANSWER_SECONDS_MAX = 120.0
"""As long as Docker waits for Create and Mount; a cloud may need that to attach a disk."""
LIST_SECONDS_MAX = 2.0
"""How long a list of volumes waits for a plugin."""
_ANSWER_BYTES_MAX = 4 << 20
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
_SPEC_SUFFIXES = (".spec", ".json")


class PluginVolume(msgspec.Struct, rename="pascal"):
    """A volume as its plugin describes it."""

    name: str = ""
    mountpoint: str = ""


class _PluginAnswer(msgspec.Struct, rename="pascal"):
    err: str | None = ""
    implements: tuple[str, ...] | None = None
    mountpoint: str = ""
    volume: PluginVolume | None = None
    volumes: tuple[PluginVolume, ...] | None = None


class _PluginTls(msgspec.Struct):
    ca_file: str = msgspec.field(name="CAFile", default="")
    cert_file: str = msgspec.field(name="CertFile", default="")
    key_file: str = msgspec.field(name="KeyFile", default="")
    is_unverified: bool = msgspec.field(name="InsecureSkipVerify", default=False)


class _PluginAddress(msgspec.Struct):
    """Where a plugin listens; the content of a `.json` file."""

    url: str = msgspec.field(name="Addr")
    tls: _PluginTls | None = msgspec.field(name="TLSConfig", default=None)


_KEYS = {
    key.lower(): key
    for kind in (PluginVolume, _PluginAnswer, _PluginTls, _PluginAddress)
    for key in kind.__struct_encode_fields__
}


def _decoded[T](text: bytes, kind: type[T]) -> T:
    """Decode JSON as Go does: the case of keys does not matter, and null is like no key."""

    def normalized(value: object) -> object:
        if isinstance(value, dict):
            items = ((key, one) for key, one in value.items() if one is not None)
            return {_KEYS.get(key.lower(), key): normalized(one) for key, one in items}
        return [normalized(one) for one in value] if isinstance(value, list) else value

    return msgspec.convert(normalized(msgspec.json.decode(text)), kind)


def _tls_context(tls: _PluginTls) -> ssl.SSLContext:
    """Verify the plugin by its `CAFile`, else by the system's CAs, unless the file says not to."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if tls.is_unverified:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    elif tls.ca_file:
        context.load_verify_locations(tls.ca_file)
    else:
        context.load_default_certs()
    if tls.cert_file:
        context.load_cert_chain(tls.cert_file, tls.key_file or None)
    return context


class VolumePlugin:
    """A plugin of the node, by its name."""

    def __init__(self, name: str, *, seconds_max: float = ANSWER_SECONDS_MAX) -> None:
        """Refer to a plugin; it may be missing until it is needed."""
        self.name = name
        self._seconds_max = seconds_max

    def create(self, volume: str, options: Mapping[str, str]) -> None:
        """Create a volume, unless the plugin has it already.

        Raises:
            NotFoundError: the node has no such plugin.
            RuntimeFailedError: it has failed, or does not answer.
        """
        implements = self._call("Plugin.Activate", {}).implements or ()
        if "VolumeDriver" not in implements:
            raise InvalidError(f"plugin {quoted(self.name)} is not a volume driver")
        if not self.has(volume):
            self._ask("Create", volume, Opts=dict(options))

    def has(self, volume: str) -> bool:
        """Tell whether the plugin has a volume: it answers with an error if not."""
        try:
            return self._ask("Get", volume).volume is not None
        except RefusedByPluginError:
            return False

    def volumes(self) -> tuple[PluginVolume, ...]:
        """Return all volumes that the plugin has, whoever has created them."""
        return self._call("VolumeDriver.List", {}).volumes or ()

    def mount(self, volume: str, user: str) -> str:
        """Make a volume ready for the container `user`; return its directory on the node."""
        path = self._ask("Mount", volume, ID=user).mountpoint
        if not path.startswith("/") or not is_directory(Path(path)):
            raise RuntimeFailedError(
                f"volume driver {self.name} reports volume {volume} at {quoted(path)}, which is "
                "not a directory on this node"
            )
        return path

    def unmount(self, volume: str, user: str) -> None:
        """Tell the plugin that a container does not need a volume any more."""
        self._ask("Unmount", volume, ID=user)

    def remove(self, volume: str) -> None:
        """Remove a volume with its content."""
        self._ask("Remove", volume)

    def _ask(self, method: str, volume: str, **fields: object) -> _PluginAnswer:
        return self._call(f"VolumeDriver.{method}", {"Name": volume, **fields})

    def _call(self, method: str, body: Mapping[str, object]) -> _PluginAnswer:
        address = self._address()
        make_context = partial(_tls_context, address.tls or _PluginTls())
        connection = PluginConnection(address.url, make_context, self._seconds_max)
        try:
            headers = {"Accept": "application/vnd.docker.plugins.v1.2+json"}
            connection.request("POST", f"/{method}", msgspec.json.encode(body), headers)
            with connection.getresponse() as response:
                text = response.read(_ANSWER_BYTES_MAX)
        except (OSError, http.client.HTTPException) as error:
            if connection.is_late or isinstance(error, TimeoutError):
                raise self._too_late(method) from None
            raise RuntimeFailedError(
                f"volume driver {self.name} is not responding ({method}): {reason_of(error)}; "
                "start the plugin"
            ) from error
        finally:
            connection.finish()
        if connection.is_late:
            raise self._too_late(method)
        try:
            answer = _decoded(text, _PluginAnswer) if text.strip() else _PluginAnswer()
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            answer = _PluginAnswer(err=text[:200].decode(errors="replace").strip())
        if answer.err or response.status != http.client.OK:
            said = answer.err or f"status {response.status}"
            raise RefusedByPluginError(f"VolumeDriver.{method.rpartition('.')[2]}: {said}")
        return answer

    def _too_late(self, method: str) -> RuntimeFailedError:
        return RuntimeFailedError(
            f"volume driver {self.name} did not respond within {self._seconds_max:g} s "
            f"({method}): check that the plugin is working"
        )

    def _address(self) -> _PluginAddress:
        if _NAME.fullmatch(self.name):
            for path in _places(SOCKETS, self.name, ".sock"):
                if path.is_socket():
                    return _PluginAddress(f"unix://{path}")
            for directory, suffix in itertools.product(SPECS, _SPEC_SUFFIXES):
                for path in _places(directory, self.name, suffix):
                    if path.is_file():
                        return _read_spec(path)
        raise NotFoundError(
            "plugin",
            self.name,
            f"plugin {quoted(self.name)} not found: the available volume drivers are local, and "
            f"plugins with a socket in {SOCKETS} or a .spec or .json file in {SPECS[0]}",
        )


def _places(directory: Path, name: str, suffix: str) -> tuple[Path, Path]:
    return directory / f"{name}{suffix}", directory / name / f"{name}{suffix}"


def _read_spec(path: Path) -> _PluginAddress:
    try:
        text = path.read_bytes()
        is_json = path.suffix == ".json"
        address = (
            _decoded(text, _PluginAddress) if is_json else _PluginAddress(text.decode().strip())
        )
        url = urlsplit(address.url)
        is_remote = url.scheme in {"tcp", "http", "https"} and url.hostname and url.port != 0
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise RuntimeFailedError(f"cannot read plugin file {path}: {reason_of(error)}") from error
    if url.scheme != "unix" and not is_remote:
        raise RuntimeFailedError(
            f"plugin file {path} has no valid address: use unix:///PATH, tcp://HOST:PORT or "
            "https://HOST:PORT"
        )
    return address


class RefusedByPluginError(RuntimeFailedError):
    """A plugin has answered with an error."""


def plugin_names() -> tuple[str, ...]:
    """Return the names of the plugins that have a socket or a file in `SPECS`, sorted."""
    sockets = (path for path in SOCKETS.rglob("*.sock") if path.is_socket())
    specs = (
        path
        for directory, suffix in itertools.product(SPECS, _SPEC_SUFFIXES)
        for path in (*directory.glob(f"*{suffix}"), *directory.glob(f"*/*{suffix}"))
        if path in _places(directory, path.stem, suffix)
    )
    return tuple(sorted({path.stem for path in (*sockets, *specs)}))


def installed_plugins() -> tuple[str, ...]:
    """Return the names of all plugins; the same as `plugin_names`."""
    return plugin_names()
