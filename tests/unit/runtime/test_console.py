"""The socket on which the runtime hands over a terminal."""

import os

from worker.runtime.exec import interactive


def test_the_runtime_inherits_no_directory_of_the_node(tmp_path):
    """With one, a command in the directory /proc/self/fd/9 is outside of its container."""
    argv = ["sh", "-c", "test -S ${0#*=} && echo found; readlink /proc/$$/fd/*; true", "x"]
    ends = interactive._with_console(argv, tmp_path)
    try:
        assert ends.process.wait(10) == 0
        output = os.read(ends.outputs["stdout"], 4096).decode()
    finally:
        ends.console.close()
        os.close(ends.outputs["stdout"])

    assert output.startswith("found\n")
    assert str(tmp_path) not in output
    assert list(tmp_path.iterdir()) == []
