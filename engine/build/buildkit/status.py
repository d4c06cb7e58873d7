"""Converts the events and errors of a build to BuildKit's messages. Pure."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable

from engine.build.buildkit.frontend import digest_of
from engine.build.events import title_of
from proto.errors import DockerfileError
from proto.text import decode_text
from proto.v1 import buildkit_pb2 as pb
from worker.build.api import BuildEvent, CacheRecord, StepFinished, StepOutput, StepStarted

SHOWN_SOURCE_BYTES_MAX = 256 * 1024
"""The largest Dockerfile that is sent along with an error, so that the client shows its lines."""
_SOURCE_TYPE = "github.com/moby/buildkit/errdefs.Source+json"


def timestamp_of(seconds: float) -> pb.Timestamp:
    """Convert a time."""
    return pb.Timestamp(seconds=int(seconds), nanos=int(seconds % 1 * 1e9))


def well_formed(text: str) -> str:
    """Replace what protobuf cannot encode, such as parts of file names that are not UTF-8."""
    return text.encode(errors="replace").decode()


class Vertexes:
    """The steps of one build."""

    def __init__(self, ref: str) -> None:
        """Begin without steps; `ref` sets them apart from those of the client's other builds."""
        self._ref = ref
        self._running: dict[int, pb.Vertex] = {}
        self._hidden: set[int] = set()

    def progress_of(self, events: Iterable[tuple[float, BuildEvent]]) -> list[pb.Progress]:
        """Return the messages for some events, in their order."""
        found = (self._convert(timestamp_of(time), event) for time, event in events)
        return [progress for progress in found if progress is not None]

    def _convert(self, time: pb.Timestamp, event: BuildEvent) -> pb.Progress | None:
        match event:
            case StepStarted():
                digest = digest_of(f"{self._ref}/{event.step}".encode())
                vertex = pb.Vertex(digest=digest, name=well_formed(title_of(event)), started=time)
                self._running[event.step] = vertex
                if event.is_metadata:  # BuildKit does not show these.
                    self._hidden.add(event.step)
                    return None
                return pb.Progress(vertexes=[vertex])
            case StepOutput() if event.step in self._running:
                digest, stream = self._running[event.step].digest, 2 if event.is_stderr else 1
                log = pb.VertexLog(vertex=digest, time=time, stream=stream, data=event.data)
                return pb.Progress(logs=[log])
            case StepFinished() if event.step in self._running:
                vertex = self._running.pop(event.step)
                vertex.completed.CopyFrom(time)
                # Clients recognize a canceled step by this ending.
                error = "context canceled" if event.error == "cancelled" else event.error
                vertex.cached, vertex.error = event.cached, well_formed(error)
                is_shown = error or event.step not in self._hidden
                return pb.Progress(vertexes=[vertex]) if is_shown else None
            case StepOutput() | StepFinished():
                return None
            case _:
                # Clients attach a warning to a step, and drop it without one.
                digest = digest_of(f"{self._ref}/{event.text}".encode(errors="replace"))
                name = f"WARNING: {well_formed(event.text)}"
                vertex = pb.Vertex(digest=digest, name=name, started=time, completed=time)
                return pb.Progress(vertexes=[vertex])


def source_details(error: DockerfileError, dockerfile: bytes, code: int) -> bytes:
    """Return the status from which a client prints the lines of a failed instruction."""
    if len(dockerfile) > SHOWN_SOURCE_BYTES_MAX:
        return b""
    text = decode_text(dockerfile, "replace").encode(errors="replace")
    source = {
        "info": {"filename": error.filename, "data": base64.b64encode(text).decode()},
        "ranges": [{"start": {"line": error.first_line}, "end": {"line": error.last_line}}],
    }
    detail = pb.Status.Detail(type_url=_SOURCE_TYPE, value=json.dumps(source).encode())
    status = pb.Status(code=code, message=well_formed(error.message), details=[detail])
    return status.SerializeToString()


def usage_of(record: CacheRecord) -> pb.UsageRecord:
    """Convert an entry of the cache."""
    return pb.UsageRecord(
        id=record.id,
        in_use=record.in_use,
        size=record.size_bytes,
        created=timestamp_of(record.created),
        last_used=timestamp_of(record.last_used),
        usage_count=record.usage_count,
        description=well_formed(record.description),
        type=record.type,
        shared=record.shared,
    )
