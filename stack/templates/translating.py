"""Translates a template in Coolify's format into the files of a project. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from proto.deployments.templatewire import WireTemplateProject
from proto.errors import InvalidError
from proto.routing.routes import ROUTE_LABEL, read_routes
from proto.text import printable
from stack.document import read_document
from stack.loading.filenames import COMPOSE_FILES
from stack.loading.generated import GENERATE
from stack.printing import dump_yaml
from stack.templates.header import read_header
from stack.templates.variables import ADDRESS, Variables, list_mentioned

ORIGIN, FOLDER = "x-template", "files"
_TOP = ("services", "volumes", "networks")
_READING = ("build", "develop", "env_file", "label_file", "extends", "secrets", "configs")
"""The keys of a service that would read the user's files."""
_OF_HOST = (
    *("privileged", "cap_add", "devices", "network_mode", "pid", "ipc", "uts", "userns_mode"),
    *("security_opt", "sysctls", "ports", "use_api_socket", "volumes_from", "cgroup"),
)
_VOLUME_NAME = re.compile(r"[a-zA-Z0-9][\w.-]*", re.ASCII)


class Origin(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a project was translated from, and for which host."""

    catalog: str
    name: str
    commit: str
    host: str


class _Template(msgspec.Struct):
    services: dict[str, dict[str, Any]]
    volumes: dict[str, dict[str, Any] | None] | None = None
    networks: dict[str, dict[str, Any] | None] | None = None


class _Keys(msgspec.Struct):
    """The keys of a service that are translated."""

    environment: list[str] | dict[str, str | int | float | bool | None] | None = None
    volumes: list[str | dict[str, Any]] | None = None
    deploy: dict[str, Any] | None = None
    expose: list[str | int] = []


def translate(text: str, origin: Origin) -> WireTemplateProject:
    """Return the project for a template.

    Raises:
        InvalidError: the message names the construct that cannot be translated.
    """
    for error in read_routes({ROUTE_LABEL: f"{origin.host}:80"})[1]:
        raise InvalidError(error)
    document = read_document(text, origin.name).value
    try:
        template = msgspec.convert(document, _Template)
        _refuse_keys(document)
        return _Translation(template, read_header(text), origin).build()
    except (InvalidError, msgspec.ValidationError) as error:
        reason = printable(str(error), 300)
        raise InvalidError(f"template {origin.name} cannot be translated: {reason}") from None


def _refuse_keys(document: Mapping[str, Any]) -> None:
    """Keys with `x-` only hold anchors, which are expanded by now."""
    for key in (key for key in document if key not in {*_TOP, "version"} and key[:2] != "x-"):
        raise InvalidError(f"the key {key}")


class _Translation:
    def __init__(self, template: _Template, header: Mapping[str, str], origin: Origin) -> None:
        self._template, self._origin, self._port = template, origin, header.get("port", "")
        self._keys = {n: msgspec.convert(keys, _Keys) for n, keys in template.services.items()}
        self._files: dict[str, str] = {}
        self._volumes = dict(template.volumes or {})
        self._routes = [route for name in self._keys for route in self._list_routes(name)]
        if not self._routes:
            self._routes = list(self._guess_route())[:1]
        mains = [address for _, address, port in self._routes if port == self._port]
        main = next(iter([*mains, *(address for _, address, _ in self._routes)]), "")
        self._variables = Variables(_list_texts(template.services), origin.host, main)

    def build(self) -> WireTemplateProject:
        services = {name: self._translate(name) for name in self._keys}
        variables = self._variables
        for address in sorted(variables.addresses - {address for _, address, _ in self._routes}):
            raise InvalidError(f"the address {address}, which leads to no service")
        sections = {"volumes": self._volumes, "networks": self._template.networks}
        file = {
            ORIGIN: msgspec.to_builtins(self._origin),
            GENERATE: msgspec.to_builtins(dict(sorted(variables.recipes.items()))),
            "services": services,
            **self._rewrite(sections),
        }
        hosts = (variables.name_host(address).partition("$")[0] for _, address, _ in self._routes)
        return WireTemplateProject(
            {COMPOSE_FILES[0]: dump_yaml({k: v for k, v in file.items() if v}), **self._files},
            sorted({prefix + self._origin.host for prefix in hosts}),
            [printable(text, 300) for text in _list_accesses(file)],
            sorted(variables.required),
            sorted(variables.empty),
        )

    def _list_routes(self, name: str) -> Iterator[tuple[str, str, str]]:
        """Yield the service, the address and the port of each route that a service declares."""
        for key, value in _read_environment(self._keys[name]).items():
            if (found := ADDRESS.fullmatch(key)) and not (value or "").startswith("$"):
                if value not in {None, "", "/"}:
                    raise InvalidError(f"the route {key}={value}, with a path")
                exposed = (str(port) for port in self._keys[name].expose)
                if not (port := found["port"] or next(exposed, self._port)).isdigit():
                    raise InvalidError(f"the route {key}, without a port")
                yield name, found["name"], port

    def _guess_route(self) -> Iterator[tuple[str, str, str]]:
        """Without a declaration, an address leads to the first service that uses it."""
        for name, keys in self._template.services.items() if self._port.isdigit() else ():
            found = filter(None, map(ADDRESS.fullmatch, list_mentioned(_list_texts(keys))))
            yield from ((name, match["name"], match["port"] or self._port) for match in found)

    def _translate(self, name: str) -> dict[str, Any]:
        service, keys = dict(self._template.services[name]), self._keys[name]
        for key in (key for key in _READING if key in service):
            raise InvalidError(f"the key {key} of service {name}")
        environment: dict[str, str] = {}
        for key, value in _read_environment(keys).items():
            if (found := ADDRESS.fullmatch(key)) and not (value or "").startswith("$"):
                names = (f"SERVICE_{kind}_{found['name']}" for kind in ("URL", "FQDN"))
                environment |= {own: f"${{{own}}}" for own in names if "-" not in own}
            else:
                environment[key] = f"${{{key}}}" if value is None else value
        scripts = (
            text for key in service if key != "environment" for text in _list_texts(service[key])
        )
        environment |= {n: f"${{{n}}}" for n in list_mentioned(scripts) if n not in environment}
        service |= {
            "environment": environment,
            "volumes": list(map(self._mount, keys.volumes or ())),
        }
        # That flag marks a service which runs once.
        service.setdefault("restart", "no" if service.get("exclude_from_hc") else "unless-stopped")
        service.pop("exclude_from_hc", None)
        service = {key: self._rewrite(v) for key, v in service.items() if v not in ({}, [])}
        own = {f"{self._variables.name_host(a)}:{p}" for n, a, p in self._routes if n == name}
        if own:
            if (keys.deploy or {}).get("labels"):
                raise InvalidError(f"the key deploy.labels of service {name}")
            labels = {ROUTE_LABEL: " ".join(sorted(own))}
            service["deploy"] = (service.get("deploy") or {}) | {"labels": labels}
        return service

    def _mount(self, mount: str | dict[str, Any]) -> str | dict[str, Any]:
        if isinstance(mount, str):
            source, has_target, rest = mount.partition(":")
            return f"{self._place(source)}:{rest}" if has_target else mount
        found = {
            k: v for k, v in mount.items() if k not in {"content", "is_directory", "isDirectory"}
        }
        if "source" in mount:
            found["source"] = self._place(str(mount["source"]))
        if "content" in mount:
            path, content = found.get("source", "").removeprefix("./"), str(mount["content"] or "")
            if (
                not path.startswith(f"{FOLDER}/")
                or self._files.setdefault(path, content) != content
            ):
                raise InvalidError(f"the content for {mount.get('source')}")
        return found

    def _place(self, source: str) -> str:
        """Return the source of a mount, and declare its volume."""
        if _VOLUME_NAME.fullmatch(source):
            self._volumes.setdefault(source, None)
            return source
        path = posixpath.normpath(source)
        if (
            "$" in source
            or not source.startswith(("/", "./"))
            or path.partition("/")[0] in {".", ".."}
        ):
            raise InvalidError(f"the mount of {source}")
        return source if source.startswith("/") else f"./{FOLDER}/{path}"

    def _rewrite(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self._rewrite(item) for key, item in value.items()}
        if isinstance(value, list):
            return list(map(self._rewrite, value))
        return self._variables.rewrite(value) if isinstance(value, str) else value


def _read_environment(keys: _Keys) -> dict[str, str | None]:
    if isinstance(keys.environment, list):
        pairs = (entry.partition("=") for entry in keys.environment)
        return {key: value if has_value else None for key, has_value, value in pairs}
    return {
        key: value if value is None or isinstance(value, str) else str(value).lower()
        for key, value in (keys.environment or {}).items()
    }


def _list_texts(value: Any) -> Iterator[str]:
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _list_texts(item)
    elif isinstance(value, str):
        yield value


def _list_accesses(file: Mapping[str, Any]) -> Iterator[str]:
    """Yield what reaches beyond the stack."""
    for name, service in file["services"].items():
        for mount in service.get("volumes", ()):
            source = (
                mount.get("source", "") if isinstance(mount, dict) else mount.rpartition(":")[0]
            )
            if source.startswith("/"):
                yield f"service {name} mounts {source.partition(':')[0]} of its node"
        yield from (f"service {name} has {k}: {service[k]}" for k in _OF_HOST if service.get(k))
    for section in ("volumes", "networks"):
        for name, keys in (file.get(section) or {}).items():
            for key in sorted((keys or {}).keys() & {"name", "external", "driver_opts"}):
                yield f"{section[:-1]} {name} has {key}: {keys[key]}"
