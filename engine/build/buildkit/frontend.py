"""Converts the options of BuildKit's Dockerfile frontend and of its exporters. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence

import msgspec

from engine.build import allowlist
from engine.build.options import (
    Options,
    checked_tags,
    flag_of,
    hosts_of,
    json_of,
    limit_warnings,
    network_of,
    number_of,
    unsupported,
    with_contexts,
)
from proto.errors import InvalidError
from proto.text import quoted
from proto.v1 import buildkit_pb2 as pb
from proto.validation.texts import HOST_GATEWAY
from worker.build.api import BuildRequest
from worker.build.dockerfile.parser import check_frontend

HOST_GATEWAY_MARK = "0.0.0.1"
"""Clients replace `host-gateway` by an address that they get beforehand; this one is no host's."""
FILE_EXPORTERS = frozenset({"local", "tar"})
_IMAGE_EXPORTERS = frozenset({"moby", "image"})
_IMAGE_SCHEME = "docker-image://"


class _CacheEntry(msgspec.Struct, frozen=True, rename="pascal"):
    type: str = ""
    attrs: dict[str, str] | None = None


def exporter_of(solve: pb.SolveRequest) -> pb.Entry:
    """Return the one exporter of a build; without a type if it has none.

    Raises:
        SwarmError: the request needs something that this builder does not have.
    """
    exporters = solve.exporters or [
        pb.Entry(type=solve.exporter, attributes=solve.exporter_attributes)
    ]
    if len(exporters) > 1:
        raise unsupported("more than one output")
    if exporters[0].type and exporters[0].type not in FILE_EXPORTERS | _IMAGE_EXPORTERS:
        raise unsupported(f"the output {quoted(exporters[0].type)}", "use docker image save")
    if any(entry.type != "inline" for entry in solve.cache.exports):
        raise unsupported("exporting the cache", "push the image, and use it with --cache-from")
    if solve.source_policy:
        raise unsupported("a source policy")
    return exporters[0]


def options_of_frontend(
    frontend: str,
    given: Mapping[str, str],
    inputs: Mapping[str, pb.Definition],
    exporter: pb.Entry,
    entitlements: Sequence[str] = (),
) -> Options:
    """Read a frontend's options; `inputs` are the results of other targets of `buildx bake`."""
    if frontend == "gateway.v0":  # The build argument BUILDKIT_SYNTAX has chosen it.
        check_frontend(given.get("source", ""))
    elif frontend != "dockerfile.v0":
        raise unsupported(f"the frontend {quoted(frontend)}", "use a Dockerfile")
    if "requestid" in given:
        raise unsupported("--check or --call")
    if "context" in inputs or "dockerfile" in inputs:
        raise unsupported("a context that is given as LLB", "use a directory, a URL or an archive")
    images, warnings = _cache_sources(given)
    names = exporter.attributes.get("name", "") if exporter.type in _IMAGE_EXPORTERS else ""
    request = BuildRequest(
        dockerfile=b"",
        dockerfile_name=given.get("filename") or "Dockerfile",
        tags=checked_tags(names.split(",")),
        target=given.get("target", ""),
        platform=given.get("platform", ""),
        build_args=_with_prefix(given, "build-arg:"),
        labels=_with_prefix(given, "label:"),
        no_cache=given.get("no-cache") == "",
        no_cache_stages=tuple(filter(None, given.get("no-cache", "").split(","))),
        pull=given.get("image-resolve-mode") == "pull",
        cache_from=images,
        network=network_of(given.get("force-network-mode", "")),
        extra_hosts=hosts_of(map(_with_gateway, given.get("add-hosts", "").split(","))),
        shm_size_bytes=number_of("shm-size", given.get("shm-size", "")),
        ulimits=tuple(map(_ulimit, filter(None, given.get("ulimit", "").split(",")))),
        # With the exporter `moby`, the client pushes the image itself.
        push=exporter.type == "image" and flag_of(exporter.attributes.get("push", "")),
    )
    if any(key.startswith("annotation") for key in exporter.attributes):
        warnings += ("ignored the annotations: use labels",)
    contexts = {
        name: _image_of(inputs, value.removeprefix("input:"))
        if value.startswith("input:")
        else value
        for name, value in _with_prefix(given, "context:").items()
    }
    warnings += limit_warnings(given)
    options = Options(
        request=request,
        remote=given.get("context", ""),
        warnings=warnings,
        privileged=tuple(allowlist.of_frontend(given, exporter.type, entitlements)),
    )
    return with_contexts(options, contexts)


def _with_prefix(given: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {key.removeprefix(prefix): given[key] for key in sorted(given) if key.startswith(prefix)}


def _with_gateway(host: str) -> str:
    name, _, address = host.partition("=")
    return f"{name}={HOST_GATEWAY}" if address == HOST_GATEWAY_MARK else host


def _ulimit(text: str) -> tuple[str, int, int]:
    name, _, values = text.partition("=")
    soft, _, hard = values.partition(":")
    try:
        return name, int(soft), int(hard or soft)
    except ValueError:
        raise InvalidError(f"invalid ulimit {quoted(text)}") from None


def _cache_sources(given: Mapping[str, str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the images of --cache-from, and warnings for sources of other types."""
    images, warnings = given.get("cache-from", "").split(","), []
    for entry in json_of("cache-imports", given.get("cache-imports", ""), list[_CacheEntry], []):
        if entry.type == "registry":
            images.append((entry.attrs or {}).get("ref", ""))
        else:
            warnings.append(f"ignored --cache-from type={entry.type}: only images are supported")
    return tuple(dict.fromkeys(filter(None, images))), tuple(warnings)


def definition_of(image_id: str) -> pb.Definition:
    """Return the LLB for an image, which a client can pass to another build as a named context."""
    source = pb.Operation(source=pb.Operation.Source(identifier=_IMAGE_SCHEME + image_id))
    first = source.SerializeToString()
    last = pb.Operation(inputs=[pb.Operation.Input(digest=digest_of(first))]).SerializeToString()
    return pb.Definition(operations=[first, last], metadata={digest_of(first): b""})


def _image_of(inputs: Mapping[str, pb.Definition], name: str) -> str:
    operations: Sequence[bytes] = inputs[name].operations if name in inputs else ()
    source = pb.Operation.FromString(operations[0]).source.identifier if operations else ""
    if len(operations) != 2 or not source.startswith(_IMAGE_SCHEME):  # noqa: PLR2004 -- see above
        raise unsupported(f"the named context {quoted(name)}, which is given as LLB,")
    return source


def digest_of(data: bytes) -> str:
    """Return the digest by which BuildKit refers to an operation or a step."""
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def cache_filters_of(texts: Sequence[str]) -> dict[str, list[str]]:
    """Read filters of the cache, such as `type==regular,id~=abc`."""
    filters: dict[str, list[str]] = {}
    for term in (term for text in texts for term in text.split(",") if term):
        name, _, value = term.replace("~=", "==", 1).partition("==")
        filters.setdefault(name, []).append(value.strip('"') or "true")
    return filters
