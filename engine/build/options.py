"""Reads the options of a build from the forms in which clients send them. Pure."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from engine.build import allowlist
from engine.build.link import Head
from proto.errors import InvalidError, NotImplementedYetError
from proto.images.references import DEFAULT_DOMAIN, host_of, parse_new_name
from proto.objects import RegistryAuth
from proto.text import quoted, whole_number
from worker.build.api import BuildRequest
from worker.build.dockerfile.sources import git_source

_FALSE_WORDS = frozenset({"", "0", "no", "false", "none"})
_HUB_HOSTS = frozenset({"index.docker.io", "registry-1.docker.io"})
_LIMIT_PARAMETERS = (
    "memory", "memswap", "cpushares", "cpusetcpus", "cpusetmems", "cpuperiod", "cpuquota",
    "cgroupparent", "cgroup-parent",
)  # fmt: skip
_IMAGE_SCHEME = "docker-image://"


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """A build as a client asks for it.

    Attributes:
        request: what the builder gets; its Dockerfile may still have to be read.
        remote: the URL of the context; "" if the client provides it.
        directories: for each named context on the client, the name under which it offers that.
        archives: the URL of each named context that is downloaded.
        privileged: the options that need `host.access` and are not part of `request`.
    """

    request: BuildRequest
    remote: str = ""
    directories: Mapping[str, str] = {}
    archives: Mapping[str, str] = {}
    warnings: tuple[str, ...] = ()
    privileged: tuple[str, ...] = ()

    def with_request(self, **changes: Any) -> Options:
        """Return these options with other fields in the request."""
        request = msgspec.structs.replace(self.request, **changes)
        return msgspec.structs.replace(self, request=request)


def unsupported(what: str, advice: str = "") -> NotImplementedYetError:
    """Return the error for a feature of other builders."""
    return NotImplementedYetError(
        f"{what} is not supported by Swarm's builder" + (f": {advice}" if advice else "")
    )


def flag_of(text: str) -> bool:
    """Read a boolean of a query."""
    return text.strip().lower() not in _FALSE_WORDS


def number_of(name: str, text: str) -> int:
    """Read a number of bytes; "" is 0."""
    number = whole_number(text) if text else 0
    if number is None:
        raise InvalidError(f"{name} must be a number of bytes, not {quoted(text)}")
    return number


def json_of[T](name: str, text: str, wanted: type[T], default: T) -> T:
    """Read a parameter that is JSON; `null` and "" give the default."""
    if text.strip() in {"", "null"}:
        return default
    try:
        return msgspec.json.decode(text, type=wanted)
    except msgspec.DecodeError as error:
        raise InvalidError(f"invalid {name}: {error}") from None


def checked_tags(tags: Iterable[str]) -> tuple[str, ...]:
    """Return the names without empty and repeated ones, or raise an error for an invalid one."""
    names = tuple(dict.fromkeys(filter(None, tags)))
    for name in names:
        parse_new_name(name)
    return names


def network_of(mode: str) -> str:
    """Read the network of RUN steps."""
    return "default" if mode in {"", "bridge"} else mode


def hosts_of(entries: Iterable[str]) -> tuple[str, ...]:
    """Read additional hosts, each `name:address` or `name=address`."""
    hosts = []
    for entry in filter(None, entries):
        name, _, address = entry.partition("=" if "=" in entry else ":")
        if not name or not address:
            raise InvalidError(f"invalid additional host {quoted(entry)}: use NAME:ADDRESS")
        hosts.append(f"{name}:{address.removeprefix('[').removesuffix(']')}")
    return tuple(hosts)


def limit_warnings(given: Mapping[str, str]) -> tuple[str, ...]:
    """Warn about resource limits for one build, which the node's limits replace."""
    names = [name for name in _LIMIT_PARAMETERS if given.get(name, "") not in {"", "0"}]
    if not names:
        return ()
    return (f"ignored {', '.join(names)}: all builds on a node share the daemon's build limits",)


def with_contexts(options: Options, contexts: Mapping[str, str]) -> Options:
    """Add named contexts: each is `local:NAME`, `docker-image://REFERENCE` or a URL."""
    planned, directories, archives = {}, {}, {}
    for name, value in contexts.items():
        planned[name] = "local"
        if value.startswith("local:"):
            directories[name] = value.removeprefix("local:")
        elif value.startswith(_IMAGE_SCHEME) or git_source(value) is not None:
            planned[name] = value
        elif value.startswith(("http://", "https://")):
            archives[name] = value
        else:
            raise unsupported(
                f"the source of the named context {quoted(name)}",
                f"use a directory, a URL or {_IMAGE_SCHEME}IMAGE",
            )
    options = options.with_request(contexts=planned)
    return msgspec.structs.replace(options, directories=directories, archives=archives)


class _Ulimit(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    soft: int = 0
    hard: int = 0


def options_of_query(head: Head) -> Options:
    """Read the query of `POST /build`."""
    get = head.parameter
    if get("version") not in {"", "1", "2"}:
        raise InvalidError(f"invalid builder version {quoted(get('version'))}: use 1 or 2")
    if flag_of(get("squash")):
        raise unsupported("squash", "copy the files into a last stage that begins FROM scratch")
    if get("isolation") not in {"", "default"}:
        raise unsupported(f"the isolation {quoted(get('isolation'))}")
    arguments = json_of("buildargs", get("buildargs"), dict[str, str | None], {})
    ulimits = json_of("ulimits", get("ulimits"), list[_Ulimit], [])
    request = BuildRequest(
        dockerfile=b"",
        dockerfile_name=get("dockerfile") or "Dockerfile",
        tags=checked_tags(head.query.get("t", ())),
        target=get("target"),
        platform=get("platform"),
        build_args={name: value for name, value in arguments.items() if value is not None},
        labels=json_of("labels", get("labels"), dict[str, str], {}),
        no_cache=flag_of(get("nocache")),
        pull=flag_of(get("pull")),
        cache_from=tuple(json_of("cachefrom", get("cachefrom"), list[str], [])),
        network=network_of(get("networkmode")),
        extra_hosts=hosts_of(head.query.get("extrahosts", ())),
        shm_size_bytes=number_of("shmsize", get("shmsize")),
        ulimits=tuple((limit.name, limit.soft, limit.hard) for limit in ulimits),
    )
    warnings = limit_warnings({name: get(name) for name in head.query})
    return Options(
        request=request,
        remote=get("remote"),
        warnings=warnings,
        privileged=tuple(allowlist.of_query(head.query)),
    )


class NativeOptions(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The first message of `swarm build`.

    Attributes:
        dockerfile: its content; None if it is the file `dockerfile_name` in an archive or at a URL.
        remote: the context's URL, `-` for an archive that the client sends, "" for its directory.
        keys: identifies the client's directory of each context, "" being the build context.
        exports: whether the client wants the result's files instead of an image.
        keeps_image: whether it wants both.
    """

    dockerfile: bytes | None = None
    dockerfile_name: str = "Dockerfile"
    remote: str = ""
    keys: dict[str, str] = {}
    contexts: dict[str, str] = {}
    target: str = ""
    platform: str = ""
    build_args: dict[str, str] = {}
    labels: dict[str, str] = {}
    no_cache: bool = False
    no_cache_stages: tuple[str, ...] = ()
    pull: bool = False
    cache_from: tuple[str, ...] = ()
    network: str = ""
    extra_hosts: tuple[str, ...] = ()
    shm_size: int = 0
    ulimits: tuple[tuple[str, int, int], ...] = ()
    push: bool = False
    local: bool = False
    exports: bool = False
    keeps_image: bool = False


def options_of_native(given: NativeOptions, tags: Sequence[str]) -> Options:
    """Convert the options of `swarm build`."""
    request = BuildRequest(
        dockerfile=given.dockerfile or b"",
        dockerfile_name=given.dockerfile_name,
        tags=checked_tags(tags),
        target=given.target,
        platform=given.platform,
        build_args=given.build_args,
        labels=given.labels,
        no_cache=given.no_cache,
        no_cache_stages=given.no_cache_stages,
        pull=given.pull,
        cache_from=given.cache_from,
        network=network_of(given.network),
        extra_hosts=hosts_of(given.extra_hosts),
        shm_size_bytes=given.shm_size,
        ulimits=given.ulimits,
        push=given.push,
        local=given.local,
    )
    return with_contexts(Options(request=request, remote=given.remote), given.contexts)


def registry_key(address: str) -> str:
    """Return the domain of a registry, however a client spells its address."""
    host = host_of(address)
    return DEFAULT_DOMAIN if host in _HUB_HOSTS else host


def credentials_of(entry: Mapping[str, Any]) -> RegistryAuth | None:
    """Convert the Engine API's credentials for one registry; None if they are empty."""
    fields = {key.lower(): value for key, value in entry.items() if isinstance(value, str)}
    auth = RegistryAuth(
        username=fields.get("username", ""),
        password=fields.get("password", ""),
        server_address=fields.get("serveraddress", ""),
        identity_token=fields.get("identitytoken", ""),
        registry_token=fields.get("registrytoken", ""),
    )
    return auth if auth.username or auth.identity_token or auth.registry_token else None


def registry_config_of(header: str) -> dict[str, RegistryAuth]:
    """Read X-Registry-Config into credentials by registry. No error quotes it."""
    try:
        text = base64.urlsafe_b64decode(header + "==") or b"null"
        entries = msgspec.convert(json.loads(text) or {}, dict[str, dict[str, Any] | None])
    except ValueError, RecursionError, msgspec.ValidationError:
        raise InvalidError(
            "the X-Registry-Config header is not valid: it must be base64url of a JSON object"
        ) from None
    found = {registry_key(key): credentials_of(entry or {}) for key, entry in entries.items()}
    return {registry: auth for registry, auth in found.items() if auth is not None}
