"""The flags of `swarm build`, which are those of `docker build`, and their conversion."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NamedTuple

from cli.build.options import STDIN, BuildOptions, Output, Secret
from cli.build.reporter import MODES
from cli.collectionflag import COLLECTION
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.parsing.keyvalues import as_mapping, label
from proto.errors import InvalidError


def _fields(text: str, known: tuple[str, ...]) -> dict[str, str]:
    from cli.parsing.values import csv_pairs  # noqa: PLC0415 -- most builds do not need its imports

    fields = dict(csv_pairs(text))
    for key in fields:
        if key not in known:
            raise InvalidError(f"unexpected key '{key}': use {', '.join(known)}")
    return fields


def _tag(text: str) -> str:
    from proto.images.references import parse_new_name  # noqa: PLC0415 -- only with a tag

    parse_new_name(text)
    return text


def _secret(text: str) -> tuple[str, Secret]:
    fields = _fields(text, ("id", "type", "src", "source", "env"))
    name, kind = fields.get("id", ""), fields.get("type", "")
    source = fields.get("src") or fields.get("source", "")
    if not name:
        raise InvalidError("a secret needs an id")
    if kind not in {"", "file", "env"}:
        raise InvalidError(f"unsupported secret type '{kind}': use file or env")
    if "env" in fields or kind == "env" or (not kind and not source and name in os.environ):
        return name, Secret(variable=fields.get("env") or source or name)
    return name, Secret(file=os.path.expanduser(source or name))  # noqa: PTH111 -- stays text


def _ssh(text: str) -> tuple[str, list[str]]:
    name, _, paths = text.partition("=")
    found = [os.path.expanduser(path) for path in paths.split(",") if path]  # noqa: PTH111
    return name or "default", found


def _named_context(text: str) -> tuple[str, str]:
    name, _, source = text.partition("=")
    if not name or not source:
        raise InvalidError("use NAME=DIRECTORY, NAME=URL or NAME=docker-image://IMAGE")
    return name, source


class _Ignored(NamedTuple):
    """A value that does not change the image, and is dropped with this warning."""

    warning: str


class _ImageOutput(NamedTuple):
    """An --output that stores or pushes the image."""

    names: list[str]
    pushes: bool


def _cache_sources(text: str) -> list[str | _Ignored]:
    if "=" not in text:
        return [*text.split(",")]
    kinds = [field[len("type=") :] for field in text.split(",") if field.startswith("type=")]
    if not kinds:
        raise InvalidError("only images can be used: give a name, or type=registry,ref=IMAGE")
    if kinds[0] != "registry":
        return [_Ignored(f"ignored --cache-from type={kinds[0]}: only images are supported")]
    return [_fields(text, ("type", "ref")).get("ref", "")]


def _output(text: str) -> Output | _ImageOutput:
    if "=" not in text:
        return Output("tar" if text == STDIN else "local", text)
    fields = _fields(text, ("type", "dest", "name", "push"))
    kind = fields.get("type", "")
    if kind in {"image", "docker", "registry"} and "dest" not in fields:
        push = fields.get("push", str(kind == "registry")).lower()
        if push not in {"true", "1", "false", "0"}:
            raise InvalidError("push must be true or false")
        names = [_tag(name) for name in fields.get("name", "").split(",") if name]
        return _ImageOutput(names, push in {"true", "1"})
    destination = fields.get("dest") or (STDIN if kind == "tar" else "")
    is_valid = kind in {"local", "tar"} and destination and fields.keys() <= {"type", "dest"}
    if not is_valid or (kind, destination) == ("local", STDIN):
        raise InvalidError("use type=local,dest=DIRECTORY, type=tar,dest=FILE or type=image")
    return Output(kind, destination)


def _only(accepted: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text != accepted:
            raise InvalidError(f"only {accepted} is supported")
        return text

    return parse


def _mode(text: str) -> str:
    if text not in {*MODES, "rawjson"}:
        raise InvalidError(f"use {', '.join(MODES)}")
    return text


def _extra_host(text: str) -> list[str]:
    from cli.parsing.values import extra_host  # noqa: PLC0415 -- rare

    return [extra_host(entry) for entry in text.split(",")]


def _ulimit(text: str) -> tuple[str, int, int]:
    from cli.parsing.values import ulimit  # noqa: PLC0415 -- rare

    return ulimit(text)


def size_bytes(text: str) -> int:
    """Read a size such as `64m`."""
    from proto.parsing.units.sizes import parse_bytes  # noqa: PLC0415 -- rare

    return parse_bytes(text)


BUILDER = Flag("builder", "node", 'Use the builder of this node ("self": the one that is asked)')
FLAGS = (
    Flag("add-host", "list", 'Add a host-to-IP mapping ("host:ip")', parse=_extra_host, many=True),
    Flag(
        "allow",
        "list",
        'Only "network.host", which needs no flag',
        parse=_only("network.host"),
        many=True,
    ),
    Flag("annotation", "list", "Is ignored with a warning: use --label", many=True),
    Flag("build-arg", "list", "Set build-time variables", parse=label, many=True),
    Flag("build-context", "list", "Add a named context (name=path)", "", _named_context, many=True),
    BUILDER,
    Flag("cache-from", "list", "Images to use as cache sources", parse=_cache_sources, many=True),
    COLLECTION,
    Flag(
        "cache-to",
        "string",
        'Record the cache in the image ("type=inline")',
        "",
        _only("type=inline"),
    ),
    Flag("compress", "", "Has no effect: only changed files are sent"),
    Flag("explain-cache", "", "Say why each step was not taken from the cache"),
    Flag("file", "file", 'Name of the Dockerfile (default "PATH/Dockerfile")', "f"),
    Flag("force-rm", "", "Has no effect: the containers of steps are always removed"),
    Flag("iidfile", "file", "Write the image ID to a file"),
    Flag("label", "list", "Set metadata for the image", parse=label, many=True),
    Flag("load", "", "Store the image, also if --output exports files"),
    Flag("local", "", "Keep the image out of the cluster's image store"),
    Flag("metadata-file", "file", "Write the image's ID, digest and names to a file as JSON"),
    Flag("network", "string", 'Network of RUN instructions: "default", "none" or "host"'),
    Flag("no-cache", "", "Do not use the cache"),
    Flag("no-cache-filter", "list", "Do not use the cache for these stages", many=True),
    Flag(
        "output",
        "list",
        "Export files (type=local|tar,dest=PATH) or an image (type=image[,push=true])",
        "o",
        _output,
        many=True,
    ),
    Flag("platform", "string", "Set the target platform"),
    Flag("progress", "string", 'Progress output: "auto", "plain", "tty" or "quiet"', parse=_mode),
    Flag("provenance", "string", 'Only "false": there are no attestations', parse=_only("false")),
    Flag("pull", "", "Always attempt to pull all referenced images"),
    Flag("push", "", "Push the image to its registry"),
    Flag("quiet", "", "Suppress the build output and print the image ID on success", "q"),
    Flag("rm", "", "Has no effect: the containers of steps are always removed"),
    Flag("sbom", "string", 'Only "false": there are no attestations', parse=_only("false")),
    Flag(
        "secret",
        "list",
        "Expose a secret (id=NAME[,src=FILE|env=VARIABLE])",
        "",
        _secret,
        many=True,
    ),
    Flag("shm-size", "bytes", "Size of /dev/shm in RUN instructions", parse=size_bytes),
    Flag(
        "ssh", "list", "Expose an SSH agent or keys (default|ID[=SOCKET|KEY])", "", _ssh, many=True
    ),
    Flag("tag", "list", 'Name the image ("name:tag")', "t", _tag, many=True),
    Flag("target", "string", "Build this stage"),
    Flag("ulimit", "ulimit", "Ulimit options", parse=_ulimit, many=True),
)


def warnings_of(flags: Flags) -> list[str]:
    """Return a warning for each flag of `docker build` that is accepted but not carried out."""
    sources = (source for sources in flags.many("cache-from") for source in sources)
    warnings = [source.warning for source in sources if isinstance(source, _Ignored)]
    if flags.many("annotation"):
        warnings.append("ignored the annotations: use labels")
    if flags.text("progress") == "rawjson":
        warnings.append("ignored --progress rawjson: the progress is plain text")
    return warnings


def options_of(flags: Flags, context: str) -> BuildOptions:
    """Convert a command line. A build argument without a value takes the environment's."""
    files = [output for output in flags.many("output") if isinstance(output, Output)]
    images = [output for output in flags.many("output") if isinstance(output, _ImageOutput)]
    tags = flags.many("tag") or [name for image in images for name in image.names]
    pushes = flags.is_on("push") or any(image.pushes for image in images)
    keeps_image = bool(files) and (bool(images) or pushes or flags.is_on("load"))
    if pushes and not tags:
        raise CommandError("--push needs a name for the image: add --tag")
    if len(files) > 1:
        raise CommandError("only one --output can export files: build again for each other one")
    if files and not keeps_image and (tags or flags.text("iidfile")):
        raise CommandError(
            "--output exports files instead of an image: add --load, or remove --tag and --iidfile"
        )
    arguments = {"BUILDKIT_INLINE_CACHE": "1"} if flags.text("cache-to") else {}
    for name, separator, value in (text.partition("=") for text in flags.many("build-arg")):
        if separator or name in os.environ:
            arguments[name] = value if separator else os.environ[name]
    return BuildOptions(
        context=context,
        dockerfile=flags.text("file"),
        tags=tags,
        target=flags.text("target"),
        platform=flags.text("platform") or os.environ.get("DOCKER_DEFAULT_PLATFORM", ""),
        build_args=arguments,
        labels=as_mapping(flags.many("label")),
        contexts=dict(flags.many("build-context")),
        secrets=dict(flags.many("secret")),
        ssh=dict(flags.many("ssh")),
        no_cache=flags.is_on("no-cache"),
        no_cache_stages=[
            name for text in flags.many("no-cache-filter") for name in text.split(",")
        ],
        pull=flags.is_on("pull"),
        cache_from=[
            name
            for names in flags.many("cache-from")
            for name in names
            if name and isinstance(name, str)
        ],
        network=flags.text("network"),
        extra_hosts=[host for hosts in flags.many("add-host") for host in hosts],
        shm_size_bytes=flags.get("shm-size", 0),
        ulimits=flags.many("ulimit"),
        push=pushes,
        local=flags.is_on("local"),
        builder=flags.text("builder"),
        output=files[0] if files else None,
        keeps_image=keeps_image,
        collection=flags.text("collection"),
    )
