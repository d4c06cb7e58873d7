"""A model of a node with one copy. Its task starts whenever it may, and writes at each step."""

import math

from proto.volumes.replication import leases, roles
from proto.volumes.replication.leases import (
    LEADER,
    LEASE_SECONDS,
    RESTART_SECONDS,
    Lease,
    LeaseRequest,
    Promise,
)
from proto.volumes.replication.reports import CopyReport, LinkReport

EMPTY = (None, -math.inf)
"""A content is the content before it, and the true time of its last write."""


class Node:
    """A machine. Its disk survives everything, and its kernel survives the daemon."""

    def __init__(self, world, name):
        self.world, self.name = world, name
        self.rate = world.rng.uniform(0.99, 1.01)
        self.is_on, self.is_paused, self.wall_error = True, False, 0.0
        self.row, self.boots = None, 0
        self._erase()
        self.boot()

    def _erase(self):
        self.live, self.snapshots, self.head, self.since = None, {}, "", 0
        self.confirmed, self.promised = (0, 0.0, 0.0), (0, 0.0, 0.0)

    @property
    def now(self):
        """Its monotonic time."""
        return (self.world.now - self.booted_at) * self.rate

    def boot(self):
        """Start the machine."""
        self.is_on, self.booted_at, self.boots = True, self.world.now, self.boots + 1
        self.fence_end, self.task_epoch = -math.inf, 0
        self.start_daemon()

    def cut_power(self):
        """Stop the machine."""
        self.is_on = self.has_daemon = False
        self.task_epoch = 0

    def start_daemon(self):
        """Begin with what the disk and the kernel have."""
        self.has_daemon, self.wanted_seconds = True, LEASE_SECONDS
        self.lease = self.promise = None
        self.asked, self.due, self.rounds, self.ahead = {}, {}, {}, set()
        self.leader_clock, self.final, self.is_active, self.asked_about = 0.0, "", False, {}
        if self.row is not None:
            self._take_role()

    def announce_restart(self):
        """Ask for an extension."""
        self.wanted_seconds, self.due = RESTART_SECONDS, {}

    @property
    def is_answering(self):
        """Whether its task reaches the network."""
        return self.is_on and bool(self.task_epoch) and self.now < self.fence_end

    def _take_role(self):
        if not roles.is_owner(self.row, self.name):
            self.lease, self.is_active = None, False
        elif self.lease is None:
            self.lease, self.asked = Lease(self.fence_end), {}
        if self.row.find_standby(self.name) is None:
            self.promise = None
        elif self.promise is None:
            boots, at, seconds = self.promised
            until = max(self.now + LEASE_SECONDS, (at if boots == self.boots else 0.0) + seconds)
            self.promise = Promise(until, self.world.draw_name())

    def take_row(self, row, clock):
        """Follow the leader."""
        self.leader_clock = clock
        if self.row is not None and not roles.is_newer(row, self.row):
            return
        was_alone = self.lease is not None and not roles.needs_lease(self.row, self.name)
        if was_alone and roles.needs_lease(row, self.name):
            self.lease.begin_fencing(self.now)
            self._set_fence(self.lease.find_end(()))
        if self.row is None or (row.epoch, row.successor) != (self.row.epoch, self.row.successor):
            self.ahead = set()
        self.row = row
        self._take_role()

    def _set_fence(self, end):
        self.fence_end = self.lease.enforced_until = end

    def _is_due(self, name, seconds):
        if self.now < self.due.get(name, 0.0):
            return False
        self.due[name] = self.now + seconds
        return True

    def work(self):
        """Do what the daemon does in one step."""
        row, rng = self.row, self.world.rng
        if row is not None:
            if not roles.may_start_tasks(row, self.name) and rng.random() < 0.3:
                self.task_epoch = 0
            if self.lease is not None:
                self._own(row)
            elif not self.task_epoch and not (row.is_revoked and row.owner == self.name):
                self.live = None
                if self.name in row.former:
                    self._erase()
        if self._is_due("status", 1.0) or (row is not None and row.operation_id):
            is_asking = self.lease is not None and roles.needs_lease(row, self.name)
            request = self._ask(LEADER) if is_asking else None
            self.world.send(
                self.name, LEADER, "take_status", self._report(), self.leader_clock, request
            )

    def _own(self, row):
        if self.live is None:
            self.live = EMPTY if row.origin is not None else self.snapshots.get(row.start_from)
            self.world.check_start(self)
        self.is_active, self.head = True, ""
        if not roles.needs_lease(row, self.name):
            self._set_fence(math.inf)
        if roles.may_start_tasks(row, self.name):
            self.final = ""
            if not self.task_epoch and self.now < self.fence_end and row.is_ready:
                self.task_epoch = row.epoch
        elif not self.task_epoch:
            self.final = self._capture()
        for standby in (standby for standby in row.standbys if not standby.is_lost):
            peer, hello = standby.node_id, (self.name, row.epoch, standby.since)
            if self._is_due(("lease", peer), 1.0) and (request := self._ask(peer)):
                self.world.send(self.name, peer, "take_renewal", hello, request)
            interval = 0.5 if row.successor == peer else row.settings.interval_seconds
            held = self.lease.ask(peer, 0.0, roles.list_grantors(row), self.now).held
            if self._is_due(("round", peer), interval) and held < math.inf:
                self.world.send(self.name, peer, "take_ask", hello, held)

    def _capture(self):
        name = f"sync.{self.live[1]}"
        self.snapshots[name] = self.live
        return name

    def _ask(self, grantor):
        """Return a numbered request, unless one is open."""
        if grantor in self.asked and self.now < self.asked[grantor][1] + LEASE_SECONDS / 2:
            return None
        request = self.lease.ask(
            grantor, self.wanted_seconds, roles.list_grantors(self.row), self.now
        )
        if request.held == math.inf:
            return None
        self.asked[grantor] = self.world.draw_name(), self.now, self.row.epoch
        return self.asked[grantor][0], request

    def take_grant(self, grantor, number, grant):
        """Count the answer to the last request."""
        if self.lease is None or self.asked.get(grantor, ("",))[0] != number:
            return
        _, asked_at, epoch = self.asked.pop(grantor)
        if grant is not None and epoch == self.row.epoch:
            self.lease.take(grantor, grant, asked_at)
            end = self.lease.find_end(roles.list_grantors(self.row))
            if end > self.now and roles.needs_lease(self.row, self.name):
                self._set_fence(end)

    def _accepts(self, hello):
        return self.promise is not None and roles.accepts_owner(self.row, self.name, *hello)

    def store_promise(self, request):
        """Store an extension."""
        if leases.is_extension(request.longest):
            self.promised = self.boots, self.now, request.longest + LEASE_SECONDS

    def take_renewal(self, hello, numbered):
        """Grant a lease."""
        if self._accepts(hello):
            number, request = numbered
            self.store_promise(request)
            grant = self.promise.grant(request, self.now)
            if not leases.is_extension(self.promise.until - self.now):
                self.promised = 0, 0.0, 0.0
            self.world.send(self.name, hello[0], "take_grant", self.name, number, grant)

    def take_ask(self, hello, held):
        """Begin a round."""
        if self._accepts(hello) and self.live is None:
            self.store_promise(LeaseRequest(held=held))
            self.promise.note(held, self.now)
            number = self.world.draw_name()
            self.asked_about[number] = self.boots, self.now, self.world.now + self.wall_error
            self.world.send(self.name, hello[0], "take_have", self.name, hello, number)

    def take_have(self, peer, hello, number):
        """Send the present state."""
        if self.is_active and hello[1] == self.row.epoch:
            name = self._capture()
            self.world.send(self.name, peer, "take_snapshot", hello, number, name, self.live)

    def take_snapshot(self, hello, number, name, content):
        """End a round."""
        if self._accepts(hello) and number in self.asked_about:
            self.snapshots[name], self.head, self.since = content, name, hello[2]
            self.confirmed = self.asked_about.pop(number)
            self.world.send(self.name, hello[0], "take_receipt", self.name)

    def take_receipt(self, peer):
        """Note that a move has sent ahead."""
        if self.row.successor == peer:
            self.ahead.add(peer)

    def _report(self):
        row = self.row
        if row is None:
            return None
        boots, at, wall = self.confirmed
        is_exact = boots == self.boots
        guess = max(self.world.now + self.wall_error - wall, self.now)
        return CopyReport(
            serial=row.serial,
            epoch=row.epoch,
            owner=row.owner,
            is_deleted=self.name in row.former and not self.snapshots,
            is_settled=True,
            is_active=self.is_active,
            final=self.final if self.is_active and row.is_closed else "",
            links={peer: LinkReport(is_ahead=True) for peer in self.ahead},
            head=self.head if self.promise else "",
            since=self.since,
            age_seconds=self.now - at if is_exact else guess,
            is_age_exact=is_exact,
            lease_seconds=self.promise.until - self.now if self.promise else 0.0,
        )
