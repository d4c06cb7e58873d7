"""The state machine of a node's membership: it takes events and returns instructions. Pure.

A node creates or joins a cluster, works in the role that the cluster wants, and leaves.
`node/driver.py` carries out one list of instructions at a time, in its order, and stops at the
first that fails. It passes the outcome on as the next event, until it gets an empty list. The node
is then at rest. Requests of users and attempts that are due are only handled at rest. Messages of
the leader may come at any time, and are acted on at the next rest.

The order of a list is its contract, since the daemon may be killed between any two instructions:

- An identity is written when everything that belongs to it is on the disk, and before other nodes
rely on it. Files without an identity belong to no cluster, and are removed before the next one. - A
node that leaves first marks its identity, and removes it last, so that the next start goes on with
leaving. - A demoted manager keeps its log until its identity says that it is a worker.

`states` has the states and the events that each of them takes, `requests` the requests of users,
`plans` the lists of instructions, and `attempts` the pauses. `node/DESIGN.md` shows the table.
"""

from __future__ import annotations

from typing import assert_never

from engine.interfaces.backend import InitRequest
from node.statemachine import events as on
from node.statemachine import plans
from node.statemachine.attempts import RetrySchedule
from node.statemachine.desired import DesiredRole
from node.statemachine.events import Instructions
from node.statemachine.requests import answer
from node.statemachine.states import MANAGERS, MOVABLE, RETRYING, STATES, TRYING, State
from node.stored.identity import Identity
from proto.errors import LockedError, SwarmError, UnavailableError, reason_of
from raft.core import NOBODY, RaftID

_UNREADABLE = (
    "cannot read this node's swarm membership file: {reason}; restore it from a "
    "backup, or delete it to discard the swarm's state on this node, and restart swarmd"
)


class Lifecycle:
    """The state of a node's membership. Attributes are for reading; only `handle` changes them.

    Attributes:
        state: see `State`.
        identity: who the node is; None if it is in no cluster.
        error: why the node does not take part in its cluster; "" if it does, or if nothing has
            failed.
        desired: the role that the cluster wants the node to have.
    """

    def __init__(self) -> None:
        """Begin before the event `DaemonStarted`."""
        self.state = State.INACTIVE
        self.identity: Identity | None = None
        self.error = ""
        self.desired = DesiredRole()
        self._attempts = RetrySchedule()
        self._is_busy = False
        self._is_unmarked = False  # This attempt to leave could not write `is_leaving`.
        # The member that must not take part any more, because it has lost entries that it had
        # confirmed.
        self._forgotten_id: RaftID = NOBODY
        self._serving_since = 0.0
        # The manager to tell if the join fails, and the request whose settings are still to be
        # stored.
        self._letter: on.LetIn | None = None
        self._forced: InitRequest | None = None

    @property
    def due(self) -> float | None:
        """When the event `AttemptDue` has to come, by the clock of `handle`; None if never."""
        return self._attempts.due

    def handle(self, event: on.Event, now: float) -> Instructions:
        """Handle one event; return instructions, in the order in which to carry them out.

        Args:
            event: what happened.
            now: seconds of a monotonic clock.
        """
        before = self.state
        instructions = self._observe(event, now)
        assert self.state in STATES[before][type(event)], f"{before.name}: {event}"
        if not isinstance(event, on.SessionHeard):
            self._is_busy = bool(instructions) and not isinstance(instructions[0], on.RefuseRequest)
        if not self._is_busy and self.state in TRYING and self.due is None:
            self._follow(now)
        self.check()
        return instructions

    def check(self) -> None:
        """Assert what must hold between two events."""
        role = None if self.identity is None else self.identity.role
        assert (role is None) <= (self.state in {State.INACTIVE, State.FOUNDING, State.JOINING})
        assert (self.state is State.INACTIVE) <= (role is None)
        assert (self.state is State.WORKER) <= (role == "worker")
        assert (self.state in MANAGERS) <= (role == "manager")
        assert (self.state is State.FORGETFUL) <= (self._forgotten_id != NOBODY)
        assert (self._letter is not None) <= (self.state is State.JOINING)
        assert (self._forced is not None) <= self._is_busy
        assert (self.due is not None) <= (self.state in TRYING)
        # A node that cannot work tries again, or waits for its operator.
        assert self._is_busy or (self.due is not None) >= (self.state in RETRYING)

    def _observe(self, event: on.Event, now: float) -> Instructions:  # noqa: C901, PLR0911, PLR0912 -- a table
        match event:
            case on.DaemonStarted():
                return self._started(event)
            case on.IdentityUnreadable():
                self.error = event.error
                return ()
            case (
                on.InitRequested() | on.JoinRequested() | on.UnlockRequested() | on.LeaveRequested()
            ):
                return self._requested(event)
            case on.SessionHeard():
                return self._heard(event, now)
            case on.StoreBroke():
                return self._broke(event, now)
            case on.AddressesChanged():
                return plans.moving(event.identity, is_broken=self.state is State.BROKEN)
            case on.AttemptDue():
                return self._pursue()
            case on.Done():
                return self._done()
            case on.Failed():
                return self._failed(event, now)
            case on.ClusterCreated():
                self.identity = event.identity
                return on.SaveCertificate(credentials=event.credentials), on.Serve()
            case on.LetIn():
                self.identity, self._letter = event.identity, event
                return plans.entering(event)
            case on.Admitted():
                return self._admitted(event, now)
            case on.LogOpened():
                # The key is right, so whatever fails from here on can be tried again with it.
                self.state = State.OPENING if self.state is State.UNLOCKING else self.state
                return on.OpenCertificate(), on.RefuseCopy(), on.FindAddress()
            case on.AddressFound():
                assert self.identity is not None
                if event.moved is not None:
                    return (on.WriteIdentity(identity=event.moved),)
                return self._begin(self.identity)
            case on.Serving():
                return self._serving(event, now)
            case on.IdentityWritten():
                before, self.identity = self.identity, event.identity
                assert before is not None
                if self.state in MOVABLE and self._must_reopen(before, event.identity):
                    self.state = State.OPENING
                    self._attempts.cancel()
                    return on.StopManager(), *plans.opening(event.identity)
                return self._written(event.identity)
            case _:
                assert_never(event)

    # --- events of the disk, of users, of the leader and of the clock ---

    def _started(self, event: on.DaemonStarted) -> Instructions:
        identity = self.identity = event.identity
        if identity is None:
            return (on.ClearRemains(),) if event.was_founding else ()
        if identity.is_leaving:
            self.state = State.LEAVING
            return on.AdoptContainers(identity=identity), *plans.CLEARING
        self.state = State.OPENING
        unmarking = (on.UnmarkFounding(),) if event.was_founding else ()
        # The agent starts first, since it does not need the manager.
        return on.StartAgent(identity=identity), *unmarking, *plans.opening(identity)

    def _requested(self, event: on.Request) -> Instructions:
        assert not self._is_busy
        try:
            if self.state is State.INACTIVE and self.error:
                # A new cluster, or another one, would take the place of all that is stored here.
                raise UnavailableError(_UNREADABLE.format(reason=self.error))
            self.state, instructions = answer(event, self.state, self.identity)
        except SwarmError as error:
            return (on.RefuseRequest(error=error),)
        self._attempts.cancel()
        if self.state is State.FORCING and isinstance(event, on.InitRequested):
            # The role that the other managers wanted does not matter any more.
            self._forced, self.desired = event.request, DesiredRole()
        self._is_unmarked = False  # Each attempt to leave tries to write the mark again.
        return instructions

    def _heard(self, event: on.SessionHeard, now: float) -> Instructions:
        if self.identity is None or self.state not in TRYING | {State.OPENING}:
            return ()
        is_change = self.desired.hear(event)
        if self.desired.is_met(self.state):
            self.desired.problem = ""
            self._attempts.cancel()
        elif not self._is_busy and (is_change or not self._attempts.is_hurried):
            self._attempts.hurry(now)
        must_renew = event.must_renew and event.role == self.identity.role
        return (on.HurryRenewal(),) if must_renew else ()

    def _follow(self, now: float) -> None:
        """Take the role that the leader wants, whenever its message has come."""
        if not self.desired.is_met(self.state):
            self._attempts.hurry(now)

    def _broke(self, event: on.StoreBroke, now: float) -> Instructions:
        """Open the log again, unless it lacks entries that this member had confirmed.

        Such a member could undo committed entries. The agent goes on with the leader, which tells
        the node when it is demoted.
        """
        self.error = event.reason
        if event.forgotten_id != NOBODY:
            self.state, self._forgotten_id = State.FORGETFUL, event.forgotten_id
            self._attempts.cancel()
            return on.StopManager(), on.FollowLeader()
        self.state = State.BROKEN
        self._attempts.reopen(now, since=self._serving_since)
        return (on.StopManager(),)

    def _pursue(self) -> Instructions:
        """Return the next instructions that bring the node to work in the wanted role."""
        self._attempts.due = None
        if self.state not in TRYING or self.desired.is_met(self.state):
            return ()
        assert self.identity is not None
        is_unwanted = self.identity.role == "manager" and self.desired.role == "worker"
        if is_unwanted or self.state in {State.MANAGER, State.DEMOTING}:
            # A demotion that has begun is completed even if it is taken back: the group has removed
            # this node, which has to join it again.
            self.state = State.DEMOTING
            return plans.demoting(self.identity)
        match self.state:
            case State.WORKER:
                self.state = State.PROMOTING
                return on.RenewCertificate(is_manager=True), on.AskToBeAdmitted()
            case State.FORGETFUL:
                return (on.AskToBeAdmitted(),)
            case State.BROKEN:
                self.state = State.OPENING
            case _:
                assert self.state is State.PROMOTING
        # The files of an earlier attempt are removed first.
        return plans.opening(self.identity)

    # --- outcomes ---

    def _admitted(self, event: on.Admitted, now: float) -> Instructions:
        assert self.identity is not None
        if self.state is not State.FORGETFUL:
            return plans.beginning_as_member(self.identity, event.admission)
        if event.admission.member_id == self._forgotten_id:
            return self._not_yet(UnavailableError(self.error), now)
        # The group has removed the member whose log is here. The log is removed as in any demotion.
        self.state = State.DEMOTING
        return plans.demoting(self.identity)

    def _begin(self, identity: Identity) -> Instructions:
        if identity.role == "manager":
            return (on.Serve(),)
        self._work(identity)
        return (on.FollowLeader(),)

    @staticmethod
    def _must_reopen(old: Identity, new: Identity) -> bool:
        """Tell whether a manager's ports have moved. Its agent and containers are not affected."""
        is_same = (old.advertise_addr, old.listen_addr) == (new.advertise_addr, new.listen_addr)
        return new.role == "manager" and not is_same

    def _written(self, identity: Identity) -> Instructions:  # noqa: PLR0911 -- a table
        match self.state:
            case State.FOUNDING:
                self._work(identity)
                return on.StartAgent(identity=identity), on.UnmarkFounding()
            case State.JOINING if identity.role == "worker":
                self._work(identity)
                return on.FollowLeader(), on.StartAgent(identity=identity)
            case State.JOINING | State.PROMOTING:
                # Not earlier: a worker cannot decrypt a key, but a manager encrypts one that is in
                # the clear.
                return on.SealKey(), on.Serve()
            case State.OPENING:
                return self._begin(identity)
            case State.WORKER | State.BROKEN:
                return ()
            case State.MANAGER:
                request, self._forced = self._forced, None
                return () if request is None else (on.SettleForced(request=request),)
            case State.DEMOTING:
                return on.ClearLog(), on.RenewCertificate(is_manager=False)
            case State.FORCING:
                return on.ForceLog(), on.RememberManagers(peers=())
            case _:
                assert self.state is State.LEAVING
                return plans.CLEARING

    def _serving(self, event: on.Serving, now: float) -> Instructions:
        before, identity = self.state, self.identity
        assert identity is not None
        self._serving_since = now
        self.desired.begin_manager(is_expelled=event.is_expelled)
        if before is State.FOUNDING:
            return (on.WriteIdentity(identity=identity),)
        self._work(identity)
        if before is State.JOINING:
            return (on.StartAgent(identity=identity),)
        return plans.settling(identity, is_alone=event.is_alone)

    def _done(self) -> Instructions:
        match self.state:
            case State.DEMOTING:
                assert self.identity is not None
                self._work(self.identity)
            case State.FORCING:
                assert self.identity is not None
                self.state = State.OPENING
                return plans.opening(self.identity)
            case State.LEAVING:
                self._forget()
            case _:
                pass  # no result is expected
        return ()

    def _failed(self, event: on.Failed, now: float) -> Instructions:  # noqa: PLR0911 -- a table
        self._forced = None
        identity = self.identity
        match self.state:
            case State.JOINING if self._letter is None:
                self.state = State.INACTIVE  # no manager has let this node in
                return ()
            case State.FOUNDING | State.JOINING:
                letter = self._letter
                self._forget()
                return plans.giving_up(letter, event.error)
            case State.UNLOCKING:
                self.state = State.LOCKED
                return ()
            case State.OPENING if isinstance(event.error, LockedError):
                self.state = State.LOCKED
                return (on.ServeLocked(),)
            case State.OPENING:
                return self._not_opened(event, now)
            case State.MANAGER if identity is not None and identity.is_forced:
                return self._not_opened(event, now)
            case State.PROMOTING | State.DEMOTING | State.FORGETFUL:
                return self._not_yet(event.error, now)
            case State.FORCING:
                assert identity is not None
                self.state = State.OPENING
                return plans.opening(identity)
            case State.LEAVING:
                return self._not_left(event.error)
            case _:
                return ()  # the manager works nevertheless, and the user gets the error

    def _not_opened(self, event: on.Failed, now: float) -> Instructions:
        """Show the reason, and try again; the leader may want another role by now."""
        self.state, self.error = State.BROKEN, reason_of(event.error)
        self.desired.explain(event.error)
        self._attempts.retry(now)
        return (on.StopManager(), on.FollowLeader()) if event.can_follow else (on.StopManager(),)

    def _not_yet(self, error: BaseException, now: float) -> Instructions:
        """Show why the node does not have the wanted role, and try again."""
        assert self.identity is not None
        if self.state is State.DEMOTING and self.identity.role == "worker":
            self._work(self.identity)  # with a log that the next promotion removes
            return (on.HurryRenewal(),)
        self.desired.explain(error)
        self._attempts.retry(now)
        if self.state is not State.PROMOTING:
            return ()
        if self.identity.role == "worker":
            self.state = State.WORKER
        return (on.StopManager(),)

    def _not_left(self, error: BaseException) -> Instructions:
        """Show what could not be removed, unless the mark `is_leaving` could not be written."""
        assert self.identity is not None
        if self.identity.is_leaving or self._is_unmarked:
            self.error = reason_of(error)
            return ()
        # Without the mark, which a full disk prevents, the next start would not go on with leaving.
        self._is_unmarked = True
        return on.RemoveIdentity(), *plans.CLEARING

    def _work(self, identity: Identity) -> None:
        """Note that the node works in its identity's role; `_follow` looks for a newer one."""
        self.state = State.MANAGER if identity.role == "manager" else State.WORKER
        self.error = self.desired.problem = ""
        self._forgotten_id, self._letter = NOBODY, None
        self._attempts.cancel()

    def _forget(self) -> None:
        """Be in no cluster."""
        self.state, self.identity, self.error = State.INACTIVE, None, ""
        self._is_unmarked = False
        self.desired = DesiredRole()
        self._forgotten_id, self._letter = NOBODY, None
        self._attempts.cancel()
