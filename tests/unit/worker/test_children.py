"""What the daemon's child processes inherit, and how they end."""

import asyncio
import json
import os
import select
import signal

import pytest

from proto.system import linux
from worker.children import Program, end_child, end_tool, start_child, start_tool

PROBE = """
import json, os, resource, subprocess, sys

def main():
    sys.stdin.readline()
    hook = subprocess.Popen(["/bin/sleep", "600"])
    limits = [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_CORE, resource.RLIMIT_AS)]
    score = int(open("/proc/self/oom_score_adj").read())
    found = [hook.pid, [*os.environ], sys.argv[2:], limits, score, os.nice(0)]
    print(json.dumps(found), flush=True)
    hook.wait()
"""


@pytest.mark.parametrize("inherits", [False, True])
async def test_environment_limits_and_end(tmp_path, monkeypatch, inherits):
    """No child gets systemd's variables, and its own children end with it."""
    (tmp_path / "probe.py").write_text(PROBE)
    given = {"PYTHONPATH": str(tmp_path), "NOTIFY_SOCKET": "/x", "AWS_PROFILE": "x"}
    for name, value in given.items():
        monkeypatch.setenv(name, value)
    program = Program("probe", inherits, oom_score=1000, niceness=19, memory_bytes=1 << 30)
    process = await start_child(program, ["a b"])
    try:
        process.stdin.write(b"\n")
        pid, names, *rest = json.loads(await process.stdout.readline())
        hook = linux.pidfd_open(pid)
    finally:
        await end_child(process, 0.01)
    with os.fdopen(hook) as ended:
        assert select.select([ended], [], [], 60)[0]
    await process.wait()
    assert given.keys() & names == {"PYTHONPATH", *["AWS_PROFILE"] * inherits}
    assert rest == [["a b"], [0, 1 << 30], 1000, 19]


@pytest.mark.parametrize("end", [end_child, end_tool])
async def test_cancelled_end_leaves_no_child(end):
    """Nobody else would wait for it before the event loop closes."""
    process = await start_tool(("sleep", "600"), {})

    async def run():
        asyncio.current_task().cancel()  # It arrives at the first wait after the kill.
        await end(process)

    async def observe():
        with pytest.raises(asyncio.CancelledError):
            await run()
        return process.returncode

    assert await asyncio.create_task(observe()) == -signal.SIGKILL
