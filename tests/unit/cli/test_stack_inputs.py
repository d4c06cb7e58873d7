"""What makes `stack deploy --watch` deploy again."""

import os

from cli.build.directory import Directory
from cli.commands.stacks.inputs import WatchedInputs
from proto.deployments.dockerignore import Patterns


def test_only_what_was_read_counts(tmp_path, monkeypatch):
    """An edit during the build counts; ignored files and the command's own log do not."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "src").mkdir()
    (tmp_path / "src/a").write_text("1")
    directory = Directory(str(tmp_path), Patterns(["**/*.swp"]))
    directory.sent.append((["src"], directory.listing(["src"])))
    (tmp_path / "src/a").write_text("22")
    inputs = WatchedInputs(str(tmp_path))
    inputs.add_context(directory)
    inputs.add_file(".env")
    assert inputs.changed_path() == f"{tmp_path}/src/a"

    (tmp_path / "src/a.swp").touch()
    (tmp_path / "README").touch()
    output = os.dup(1)
    try:
        with (tmp_path / "src/log").open("w") as log:
            os.dup2(log.fileno(), 1)
            assert inputs.changed_path() == ""
    finally:
        os.dup2(output, 1)
        os.close(output)

    (tmp_path / ".env").touch()
    assert inputs.changed_path() == ".env"
    (tmp_path / "src/a").unlink()
    assert inputs.changed_path() == f"{tmp_path}/src/a"
