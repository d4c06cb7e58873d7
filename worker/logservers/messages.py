"""Alias of `worker.runtime.logservers.messages`."""

from worker.runtime.logservers.messages import LogSource, Writer, Written, writer_of

__all__ = ["LogSource", "Writer", "Written", "writer_of"]
