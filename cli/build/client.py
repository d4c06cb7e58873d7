"""Runs one build on a daemon. Several threads may each run one with the same `Engine`."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from cli.build.calls import Calls, base64_of
from cli.build.directory import Directory
from cli.build.options import BuildOptions, BuiltImage
from cli.build.progress import excerpt
from cli.build.proxies import proxy_arguments
from cli.build.reporter import Reporter
from cli.build.sources import Sources
from cli.connection import dockerconfig
from cli.connection.transport import DuplexStream, Engine, encoded
from cli.errors import CommandError, UnreachableError
from proto.deployments.buildwire import FRAMING, Frame, Kind, encode_frame, encode_json

_EPOCH = "SOURCE_DATE_EPOCH"


class Build:
    """One build, which another thread can cancel."""

    def __init__(self, engine: Engine, options: BuildOptions) -> None:
        """Read the Dockerfile and the secrets; nothing is sent yet.

        Raises:
            SwarmError: one of them, or a context, is missing or invalid.
        """
        self._engine = engine
        self._options = options
        self._sources = Sources(options)
        self._proxies = proxy_arguments(dockerconfig.load(), engine.host, options.build_args)
        self._stream: DuplexStream | None = None
        self._is_canceled = False

    @property
    def directories(self) -> Iterable[Directory]:
        """The contexts on this machine."""
        return self._sources.directories.values()

    def cancel(self) -> None:
        """Stop the build; `run` then raises an error."""
        self._is_canceled = True
        if self._stream is not None:
            self._stream.cut()

    def run(self, reporter: Reporter) -> BuiltImage:
        """Build, and show the progress. Leaving this by an exception cancels the build.

        Raises:
            SwarmError: the build has failed; the message shows the instruction.
        """
        options = self._options
        with contextlib.ExitStack() as stack:
            agents: Mapping[str, str] = {}
            if options.ssh:
                from cli.build.agents import agent_sockets  # noqa: PLC0415 -- only with --ssh

                agents = stack.enter_context(agent_sockets(options.ssh))
            query = {"collection": None}  # The path has it, also if it is the whole command's.
            duplex = self._engine.duplex(self._path(), query=query)
            stream = self._stream = stack.enter_context(duplex)
            calls = Calls(stream.write, self._sources, agents, options.output)
            stack.callback(calls.close)
            stack.callback(stream.cut)
            stack.enter_context(reporter)
            if self._is_canceled:
                stream.cut()
            with contextlib.suppress(OSError):  # The loss of the connection is reported below.
                stream.write(encode_frame(Kind.CALL, 0, encode_json(self._message())))
            for frame in _frames_of(stream):
                if frame.kind == Kind.RESULT:
                    return self._result_of(frame.json())
                if frame.kind == Kind.EVENTS:
                    reporter.show(frame.json())
                else:
                    calls.take(frame)
        if self._is_canceled:
            raise CommandError("the build was cancelled")
        raise UnreachableError("ERROR: lost the connection to the builder: see the daemon's log")

    def _path(self) -> str:
        pairs = [("t", tag) for tag in self._options.tags]
        pairs += [("builder", self._options.builder)] if self._options.builder else []
        pairs += [("collection", self._options.collection)] if self._options.collection else []
        query = "&".join(encoded({name: value}) for name, value in pairs)
        return f"/build/v1?{query}" if query else "/build/v1"

    def _message(self) -> dict[str, object]:
        options, sources = self._options, self._sources
        epoch = {_EPOCH: os.environ[_EPOCH]} if os.environ.get(_EPOCH) else {}
        return {
            "Dockerfile": None if sources.dockerfile is None else base64_of(sources.dockerfile),
            "DockerfileName": sources.dockerfile_name,
            "Remote": sources.remote,
            "Keys": sources.keys,
            "Contexts": sources.contexts,
            "Target": options.target,
            "Platform": options.platform,
            "BuildArgs": {**epoch, **self._proxies, **options.build_args},
            "Labels": dict(options.labels),
            "NoCache": options.no_cache,
            "NoCacheStages": options.no_cache_stages,
            "Pull": options.pull,
            "CacheFrom": options.cache_from,
            "Network": options.network,
            "ExtraHosts": options.extra_hosts,
            "ShmSize": options.shm_size_bytes,
            "Ulimits": options.ulimits,
            "Push": options.push,
            "Local": options.local,
            "Exports": options.output is not None,
            "KeepsImage": options.keeps_image,
        }

    def _result_of(self, result: Mapping[str, Any]) -> BuiltImage:
        if "Error" not in result:
            tags = tuple(result["Tags"])
            return BuiltImage(
                result["ID"], result["Digest"], tags, result["Published"], result["Note"]
            )
        name, content = self._sources.dockerfile_name, self._sources.dockerfile
        shown = ""
        if content and result.get("FirstLine"):
            shown = excerpt(name, content, result["FirstLine"], result["LastLine"])
        raise CommandError(f"{shown}ERROR: {result['Error']}")


def _frames_of(stream: DuplexStream) -> Iterator[Frame]:
    pending = bytearray()
    while data := stream.read():
        pending += data
        while frame := FRAMING.take(pending):
            (kind, channel), payload = frame
            yield Frame(kind, channel, payload)
