"""What a node keeps in memory for its tasks."""

from proto.sessions.assignments import FileContent, FileUpdate
from worker.execution.contents import FileContents


async def test_what_was_removed_without_a_session_is_forgotten():
    """A manager only sends what is needed, and cannot name what the node still has."""
    contents = FileContents()
    contents.begin_session()
    await contents.update(FileUpdate(contents=(FileContent("a", b"1"), FileContent("b", b"2"))))
    await contents.complete()
    contents.begin_session()
    assert set(await contents.get(["a", "b"])) == {"a", "b"}  # until everything was sent
    await contents.update(FileUpdate(contents=(FileContent("b", b"3"),)))
    await contents.complete()
    assert (await contents.get(["b"]))["b"].data == b"3"
    assert "a" not in contents._known
    await contents.complete()
    assert "b" in contents._known
