"""Drives the dispatcher's machine without its shell: a view, a queue of writes, and a clock.

Writes are stored when the test says so, in their order, or refused. What the shell relies on is
asserted for each instruction.
"""

import random
from collections import deque

from manager.dispatcher.events import (
    NOBODY,
    AnswerSubscriber,
    Close,
    ClusterFacts,
    Confirm,
    HeartbeatReceived,
    Open,
    ReadyToSend,
    Refuse,
    Registration,
    ReportIgnored,
    RequestReceived,
    Send,
    SessionEnded,
    StoreChanged,
    StoreWrite,
    TimerExpired,
    WakeAt,
    WriteFailed,
    WriteStored,
)
from manager.dispatcher.machine import DispatcherMachine
from manager.dispatcher.writes import operations_of
from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.errors import SwarmError, UnavailableError
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Cluster,
    EngineDescription,
    Node,
    NodeDescription,
    ServiceSpec,
    ServiceSpecVersion,
)
from proto.sessions.assignments import Chain, CompleteAssignments, Numbered

WALL_OFFSET = 1_700_000_000.0


def describe(hostname="", level=FEATURE_LEVEL, **fields):
    """Return the description of a node with a feature level."""
    engine = EngineDescription(version=f"0.{level}", feature_level=level)
    return NodeDescription(hostname=hostname, engine=engine, **fields)


class Reader:
    """A node that reads its session: the tasks that it knows."""

    def __init__(self):
        self.tasks = {}
        self.requests = []
        self.info = None
        self.is_ready = False
        self._chain = Chain()

    def take(self, message):
        """Take a message, for which the session was ready."""
        assert self.is_ready
        self.is_ready = False
        if not isinstance(message, Numbered):
            if hasattr(message, "session_id"):
                self.info = message
            else:
                self.requests.append(message.id)
            return
        assert self._chain.accept(
            is_complete=message.is_complete,
            applies_to=message.applies_to,
            results_in=message.results_in,
        )
        content = message.content
        if isinstance(content, CompleteAssignments):
            self.tasks = {a.task.id: a.task.desired_state for a in content.assignments}
            return
        self.tasks |= {a.task.id: a.task.desired_state for a in content.updated}
        for task_id in content.removed:
            self.tasks.pop(task_id, None)


class Driver:
    """A machine that leads a cluster of these nodes.

    Attributes:
        sessions: the open ones, by node.
        ended: why sessions have ended, by their IDs.
        answers: what each call was answered: a session's ID, None, or an error.
        obstacles: what each subscriber was answered last.
    """

    def __init__(self, *nodes):
        self.now = 1000.0
        self.view = View.empty()
        self.is_storing_refused = False
        self.writes = deque()
        self.readers = {}
        self.sessions = {}
        self.ended = {}
        self.answers = {}
        self.obstacles = {}
        self.wake_at = None
        self._calls = 0
        self.machine = None
        self.change(lambda tx: tx.create(Cluster(id="c")))
        spec = ServiceSpec(name="web")
        row = ServiceSpecVersion(id="svc.1", service_id="svc", spec_version=1, spec=spec)
        self.change(lambda tx: tx.create(row))
        for node in nodes:
            self.change(lambda tx, node=node: tx.create(node))
        self.machine = DispatcherMachine(self.facts(), self.now, random.Random(1))
        self.do(TimerExpired(self.facts()))

    def facts(self):
        """Return the machine's surroundings."""
        return ClusterFacts(view=self.view, wall=self.now + WALL_OFFSET)

    # --- events ---

    def do(self, event):
        """Tell the machine of an event, and carry out what it says."""
        instructions = self.machine.handle(event, self.now)
        self.machine.check()
        for instruction in instructions:
            self._carry_out(instruction)

    def _carry_out(self, instruction):
        match instruction:
            case StoreWrite(call=call, write=write):
                self.writes.append((call, write))
            case Open(call=call, info=info):
                assert info.node.id not in self.sessions
                self.sessions[info.node.id] = info.session_id
                self.readers[info.session_id] = Reader()
                self._answer(call, info.session_id)
            case Close(session_id=session_id, node_id=node_id, reason=reason):
                assert self.sessions.pop(node_id) == session_id
                self.ended[session_id] = reason
                del self.readers[session_id]
            case Send(session_id=session_id, message=message):
                self.readers[session_id].take(message)
            case Confirm(call=call):
                self._answer(call, None)
            case Refuse(call=call, error=error):
                self._answer(call, error)
            case AnswerSubscriber(request_id=request_id, obstacle=obstacle):
                self.obstacles[request_id] = obstacle
            case WakeAt(at=at):
                assert self.wake_at is None or at < self.wake_at
                self.wake_at = at
            case ReportIgnored():
                pass

    def _answer(self, call, answer):
        assert call != NOBODY
        assert call not in self.answers, "a caller is answered once"
        self.answers[call] = answer

    def ask(self, request):
        """Tell of a node's request; return the call."""
        self._calls += 1
        self.do(RequestReceived(self._calls, request))
        return self._calls

    @property
    def waiting(self):
        """The calls that were not answered yet."""
        return set(range(1, self._calls + 1)) - self.answers.keys()

    def register(self, node_id, **options):
        """Tell that a node asks for a session; return the call."""
        description = options.pop("description", describe(node_id))
        return self.ask(Registration(node_id=node_id, description=description, **options))

    def open(self, node_id, **options):
        """Let a node have a session; return its ID."""
        call = self.register(node_id, **options)
        self.store_all()
        return self.answers[call]

    def heartbeat(self, node_id):
        """Let a node that has a session give a heartbeat."""
        self.do(HeartbeatReceived(self.sessions.get(node_id, "none")))

    def end(self, node_id, *, is_goodbye=False):
        """End the session of a node, if it has one."""
        reason = UnavailableError("the stream broke")
        self.do(SessionEnded(self.sessions.get(node_id, "none"), reason, is_goodbye))

    def read(self, node_id):
        """Let a node that has a session read all that there is."""
        session_id = self.sessions.get(node_id)
        reader = self.readers.get(session_id)
        while reader is not None and not reader.is_ready:
            reader.is_ready = True
            self.do(ReadyToSend(session_id))

    # --- the store ---

    def change(self, function):
        """Change the store; the machine is told."""
        tx = Transaction(self.view, self.now + WALL_OFFSET)
        result = function(tx)
        changes = tx.to_changes()
        self.view = tx.to_view()
        if self.machine is not None and changes:
            self.do(StoreChanged(changes, self.facts()))
        return result

    def store(self, *, is_refused=False):
        """Store the oldest write, or refuse it."""
        call, write = self.writes.popleft()
        if is_refused:
            self.do(WriteFailed(call, write, UnavailableError("the disk is full")))
            return
        operations = operations_of(write, self.machine.is_present)
        try:
            results = self.change(lambda tx: [operation(tx) for operation in operations])
        except SwarmError as error:
            self.do(WriteFailed(call, write, error))
        else:
            self.do(WriteStored(call, write, tuple(results), self.facts()))

    def store_all(self):
        """Store all writes."""
        while self.writes:
            self.store()

    # --- time ---

    def pass_time(self, seconds, *, is_storing=True):
        """Let time pass, with a tick whenever the machine asked for one."""
        end = self.now + seconds
        while self.wake_at is not None and self.wake_at <= end:
            self.now = max(self.now, self.wake_at)
            self.wake_at = None
            self.do(TimerExpired(self.facts()))
            if is_storing:
                self.store_all()
        self.now = end


def node(name, **fields):
    """Make a node's row."""
    return Node(id=name, **fields)
