"""The members' processes: begun, killed, stopped, and begun again when they die by themselves."""

from __future__ import annotations

import asyncio
import math
import shutil
import signal
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import msgspec
from authority import Authority
from checker import ACKED, REFUSED
from config import DISK_FULL_EXIT, MemberConfig, node_name
from hosts import Lab
from patience import Patience, has_majority
from wire import Client, Reply

HERE = Path(__file__).parent
PORT = 7400
# A member that suffers may never answer; any other does, however busy the machine is.
STATUS_SECONDS_MAX = 5.0
HURT_STATUS_SECONDS_MAX = 0.5
START_SECONDS_MAX = 30.0
# How long a group may have no leader, and how long a change of its members may take, while a
# majority suffers nothing. PySyncObj does not come back from some faults at all.
LEADERLESS_SECONDS_MAX = {"ours": 15.0, "pysyncobj": math.inf}
CHANGE_SECONDS_MAX = 30.0


class StuckError(Exception):
    """The group had all it needs and did not do what it should."""


class Cluster:
    """One group of members, one on each host of the lab.

    Attributes:
        clients: the way to each member.
        hurt: the members that suffer something now, or have an end of a link that is cut.
        voteless: the member that has no vote for a while, if there is one.
        patience: how long the group was without a leader.
        crashes: what members that died by themselves said last.
        starts: how many processes were begun.
    """

    def __init__(self, system: str, lab: Lab, settings: dict[str, object]) -> None:
        """Prepare; nothing runs yet."""
        self.system = system
        self.lab = lab
        self.hurt: set[int] = set()
        # Since when a member is expected to answer, until it does.
        self._starting: dict[int, float] = {}
        self.voteless: set[int] = set()
        self.patience = Patience(LEADERLESS_SECONDS_MAX[system])
        self.crashes: list[str] = []
        self.disk_full_exits = 0
        self.starts = 0
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._configs: dict[int, MemberConfig] = {}
        authority = Authority()
        addresses = [f"{lab.address(host)}:{PORT}" for host in range(lab.hosts)]
        self.clients = [Client(str(self._socket(host))) for host in range(lab.hosts)]
        for host in range(lab.hosts):
            data = self.data(host)
            shutil.rmtree(data, ignore_errors=True)
            data.mkdir()
            credentials = authority.issue(node_name(host))
            self._configs[host] = MemberConfig(
                id=host,
                addresses=addresses,
                address=addresses[host],
                directory=str(data),
                socket=str(self._socket(host)),
                hang=str(lab.hang(host)),
                certificate=credentials.certificate_pem.decode(),
                key=credentials.key_pem.decode(),
                roots=credentials.roots_pem.decode(),
                **settings,
            )

    async def found(self) -> None:
        """Begin the group: all members run, and vote."""
        if self.system == "pysyncobj":
            for host in range(self.lab.hosts):
                self.start(host)
            assert await self.wait_for_leader(START_SECONDS_MAX) is not None, self.story()
            return
        self.start(0)
        assert await self.wait_for_leader(START_SECONDS_MAX) is not None, self.story()
        for host in range(1, self.lab.hosts):
            await self.admit(host)
        for host in range(1, self.lab.hosts):
            await self.change("promote", host)

    async def change(self, change: str, host: int) -> Reply:
        """Ask whoever leads to change the membership, until it is done.

        Raises:
            StuckError: it was not done although nothing stood in the way for long.
        """
        loop = asyncio.get_running_loop()
        patience = Patience(CHANGE_SECONDS_MAX)
        while True:
            leader = await self.leader()
            reply = Reply(0, REFUSED, "nobody leads")
            if leader is not None:
                client = self.clients[leader]
                reply = await client.ask("change", change=change, value=host, timeout=6.0)
            if reply.outcome == ACKED:
                return reply
            # The others decide. Who is to vote must be well too, since it has to catch up.
            is_due = has_majority(self.lab.hosts, self.unfit | {host}) and not (
                change == "promote" and host in self.hurt | self._absent()
            )
            if patience.is_over(loop.time(), is_due=is_due):
                raise StuckError(f"{change} member {host}: {reply.reason}\n{await self.describe()}")
            await asyncio.sleep(0.1)

    async def admit(self, host: int) -> None:
        """Let a member with an empty disk join.

        It has no vote before "promote" is acknowledged. The leader that added it promotes it, but
        the next one does not know that it should. In a manager this is the task of
        `node.managers.roles`.
        """
        reply = await self.change("add", host)
        self._configs[host] = msgspec.structs.replace(
            self._configs[host], how="join", member_id=reply.member_id, peers=reply.members
        )
        self.start(host)

    async def replace(self, host: int, seconds: float) -> None:
        """Take a member's disk away for good, and let it join anew under another number.

        All others must have a vote: the member does not come back before they have removed it.
        """
        self.kill(host)
        await asyncio.sleep(seconds)
        await self.change("remove", host)
        shutil.rmtree(self.data(host))
        self.data(host).mkdir()
        await self.admit(host)

    async def describe(self) -> str:
        """Return what each member takes for the truth, and what it said last."""
        lines = [f"hurt: {sorted(self.hurt)}, running: {self.members}"]
        for host in range(self.lab.hosts):
            reply = await self.status(host)
            votes = {node: votes for _, votes, node, _ in reply.members}
            lines.append(
                f"member {host}: {reply.reason or 'well'}, term {reply.term}, leader "
                f"{reply.leader}, applied {reply.applied}, votes {votes}"
            )
        return "\n".join([*lines, self.story()])

    def story(self) -> str:
        """Return what the members said last, for a person who looks for the reason."""
        logs = (self._log(host) for host in range(self.lab.hosts))
        return "\n".join(log.read_text(errors="replace")[-2_000:] for log in logs if log.exists())

    def data(self, host: int) -> Path:
        """Return where a member stores."""
        return self.lab.disk(host) / "data"

    def _config(self, host: int) -> Path:
        return self.lab.folder / f"member{host}.json"

    def _log(self, host: int) -> Path:
        return self.lab.folder / f"member{host}.log"

    def _socket(self, host: int) -> Path:
        return self.lab.folder / f"member{host}.socket"

    @property
    def unfit(self) -> set[int]:
        """Those that cannot help to elect a leader now."""
        return self.hurt | self.voteless | self._absent()

    def _absent(self) -> set[int]:
        """Return whose process has just begun and does not answer yet: a busy machine is slow."""
        horizon = time.monotonic() - START_SECONDS_MAX
        return {host for host, began in self._starting.items() if began > horizon}

    @property
    def members(self) -> list[int]:
        """Those whose processes should run."""
        return sorted(self._processes)

    def start(self, host: int) -> None:
        """Begin a member's process."""
        self._socket(host).unlink(missing_ok=True)
        self._config(host).write_bytes(msgspec.json.encode(self._configs[host]))
        program = HERE / f"member_{self.system}.py"
        command = self.lab.command(host, sys.executable, program, self._config(host))
        with self._log(host).open("ab") as log:
            self._processes[host] = subprocess.Popen(command, stdout=log, stderr=log)
        # One that dies at each start is not absent for ever.
        self._starting.setdefault(host, time.monotonic())
        self.starts += 1

    def kill(self, host: int) -> None:
        """End a member's process as a power cut would, but for the kernel's caches."""
        process = self._processes.pop(host)
        self._starting.pop(host, None)
        process.kill()
        process.wait(10)
        self.clients[host].close()

    def pause(self, host: int) -> None:
        """Stop a member's process."""
        self._processes[host].send_signal(signal.SIGSTOP)

    def resume(self, host: int) -> None:
        """Let it go on."""
        self._processes[host].send_signal(signal.SIGCONT)

    def end(self) -> None:
        """End everything."""
        for host in self.members:
            self.kill(host)
        for client in self.clients:
            client.close()

    async def supervise(self) -> None:
        """Begin again what died by itself, as an init system would; never returns."""
        while True:
            await asyncio.sleep(0.2)
            for host, process in sorted(self._processes.items()):
                code = process.poll()
                if code is None:
                    continue
                if code == DISK_FULL_EXIT:
                    self.disk_full_exits += 1
                else:
                    self._note_crash(host, code)
                self.clients[host].close()
                await asyncio.sleep(0.3)
                if self._processes.get(host) is process:
                    self.start(host)

    def _note_crash(self, host: int, code: int) -> None:
        tail = self._log(host).read_text(errors="replace")[-1_500:]
        self.crashes.append(f"member {host} ended with {code}: {tail}")

    async def status(self, host: int) -> Reply:
        """Ask a member how it is; a paused one does not answer."""
        seconds = HURT_STATUS_SECONDS_MAX if host in self.hurt else STATUS_SECONDS_MAX
        reply = await self.clients[host].ask("status", timeout=seconds)
        if reply.outcome == ACKED:
            self._starting.pop(host, None)
        return reply

    async def leader(self) -> int | None:
        """Return who leads, by the highest term that a member claims to lead."""
        replies = await asyncio.gather(*(self.status(host) for host in self.members))
        claims = [
            (reply.term, host)
            for host, reply in zip(self.members, replies, strict=False)
            if reply.is_leader
        ]
        return max(claims)[1] if claims else None

    def note(self, text: str) -> None:
        """Write down what the harness does and sees, with dates like those in the members' logs."""
        with (self.lab.folder / "faults.log").open("a") as diary:
            diary.write(f"{datetime.now(UTC).isoformat()} {text}\n")

    async def watch(self) -> None:
        """Look for a leader all the time; never returns.

        Raises:
            StuckError: a majority suffered nothing for long, and nobody led.
        """
        loop = asyncio.get_running_loop()
        last = None
        while True:
            leader = await self.leader()
            if leader != last:
                self.note("nobody leads" if leader is None else f"member {leader} leads")
                last = leader
            # Looked up afterwards: what began while the members were asked may be the reason.
            is_due = leader is None and has_majority(self.lab.hosts, self.unfit)
            if self.patience.is_over(loop.time(), is_due=is_due):
                raise StuckError(f"nobody leads\n{await self.describe()}")
            await asyncio.sleep(0.1)

    async def wait_for_leader(self, seconds: float) -> int | None:
        """Return the leader as soon as there is one; None if none is found in time."""
        deadline = asyncio.get_running_loop().time() + seconds
        while True:
            leader = await self.leader()
            if leader is not None or asyncio.get_running_loop().time() >= deadline:
                return leader
            await asyncio.sleep(0.1)
