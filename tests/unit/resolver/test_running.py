"""The daemon's connection to the resolver's process."""

from resolver import running


def test_a_slow_start_is_not_taken_for_a_hang(tmp_path, monkeypatch):
    """The first reply may take longer than the timeout of later ones."""
    monkeypatch.setattr(running, "_REPLY_SECONDS_MAX", 0.05)
    monkeypatch.setattr(running, "_PROGRAM", f"import time; time.sleep(0.3); {running._PROGRAM}")
    process = running.spawn(tmp_path, running.version())
    try:
        assert process.containers() == frozenset()
    finally:
        monkeypatch.undo()
        process.kill()
        process.close()
