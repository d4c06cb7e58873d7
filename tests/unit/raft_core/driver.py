"""Drives one core, member 1, by hand: the test writes the messages of all other members."""

import random
from types import SimpleNamespace

from raft.core import Core, CoreConfig, Entries, HardState, Member, Membership, encode_membership
from raft.core.messages import Append, AppendReply, PreVoteReply, VoteReply

ELECTION_TICKS = 10


class FixedRandom(random.Random):
    """Always draws one fraction; the default gives an election timeout of 19 ticks."""

    fraction = 0.99

    def random(self):
        """Return the fraction."""
        return self.fraction


def build_membership(voters=(1, 2, 3), learners=(), removed=()):
    """Return a membership of these IDs."""
    return Membership(tuple(Member(n, n in voters) for n in sorted(voters + learners)), removed)


def start_member(voters=(1, 2, 3), learners=(), *, stored=None, rng=None, **settings):
    """Start in term 2 with the committed entry 1, and the uncommitted entries 2 and 3 of term 2."""
    data = [encode_membership(build_membership(voters, learners)), b"a", b"b"]
    return Core(
        CoreConfig(id=1, election_ticks=ELECTION_TICKS, **settings),
        rng or FixedRandom(1),
        hard_state=stored or HardState(2, 0, 1),
        entries=Entries(1, data, ((1, 1), (2, 2)), (1,)),
    )


def start_follower(**options):
    """Return a member that has been up for long enough to vote, and knows no leader."""
    core = start_member(**options)
    tick(core, ELECTION_TICKS)
    return core


def start_candidate(**options):
    """Return a candidate of term 3 that has only its own vote."""
    core = start_follower(**options)
    core.campaign()
    deliver(core, *(PreVoteReply(n, 1, 2, 3, True) for n in core.membership.voters[1:]))
    return core


def start_new_leader(**options):
    """Return the leader of term 3; no peer has its first entry, 4, yet."""
    core = start_candidate(**options)
    deliver(core, *(VoteReply(n, 1, 3, True) for n in core.membership.voters[1:]))
    assert core.is_leader
    return core


def start_leader(**options):
    """Return the leader of term 3; all peers have its last entry, 4."""
    core = start_new_leader(**options)
    acknowledge(core, 4, *(peer for peer, _ in core.matched()))
    assert core.log.commit == 4
    return core


def deliver(core, *messages):
    """Process messages and store everything; return what was sent, applied and read."""
    for message in messages:
        core.step(message)
    output = SimpleNamespace(sent=[], applied=[], reads=[], reads_failed=[])
    while (ready := core.ready()) is not None:
        if ready.has_to_store:
            core.persisted(ready.number)
        output.sent += ready.messages + ready.messages_after
        output.applied += ready.committed.data if ready.committed else []
        output.reads += ready.reads
        output.reads_failed += ready.reads_failed
    return output


def tick(core, count=1):
    """Pass ticks; return the output as `deliver` does."""
    for _ in range(count):
        core.tick()
    return deliver(core)


def acknowledge(core, index, *peers):
    """Tell a leader that peers have its entries up to an index."""
    return deliver(core, *(AppendReply(peer, 1, core.term, index) for peer in peers))


def build_append(previous, *data, term=3, commit=1):
    """Return member 2's entries of its own term, which follow the (index, term) `previous`."""
    first = previous[0] + 1
    changes = tuple(i for i, item in enumerate(data, first) if isinstance(item, Membership))
    encoded = [encode_membership(item) if isinstance(item, Membership) else item for item in data]
    terms = ((first, term),) if data else ()
    return Append(2, 1, term, *previous, commit, Entries(first, encoded, terms, changes))


def select(kind, output):
    """Return the sent messages of one kind."""
    return [message for message in output.sent if isinstance(message, kind)]
