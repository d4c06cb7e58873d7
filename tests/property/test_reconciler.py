"""The schedule of controllers, under any order of wake-ups, lists, results and time."""

from hypothesis import given
from hypothesis import strategies as st

from manager.reconciler.schedule import DONE, IDLE, RETRY, Schedule

KEYS = st.sampled_from("abcd")
RESULTS = st.sampled_from([DONE, IDLE, RETRY, 0.0, 3.0])
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("wake"), KEYS),
        st.tuples(st.just("list"), st.dictionaries(KEYS, st.integers(0, 1)), st.sets(KEYS)),
        st.tuples(st.just("finish"), st.integers(0, 2), RESULTS),
        st.tuples(st.just("wait"), st.sampled_from([0.0, 0.5, 4.0])),
    ),
    min_size=10,
    max_size=60,
)


class Story:
    """Drives a schedule, and notes which keys it owes a run."""

    def __init__(self, pause):
        self.schedule = Schedule(1, 8, runs_max=2, urgent_runs=1, pause_seconds=pause)
        self.now, self.running, self.starts = 0.0, [], []
        self.versions, self.urgent, self.owed = {}, set(), set()

    def apply(self, *step):
        """Take one step."""
        match step:
            case "wake", key:
                self.schedule.wake(key, self.now)
                self.versions.setdefault(key, None)
                self.owed.add(key)
            case "list", versions, urgent:
                self.schedule.set_keys(versions, self.now, urgent)
                changed = {key for key in versions if versions[key] != self.versions.get(key)}
                self.owed = self.owed.intersection(versions) | changed
                self.versions, self.urgent = dict(versions), urgent
            case "finish", index, result if self.running:
                key = self.running.pop(index % len(self.running))
                self.schedule.finish(key, result, self.now)
                if result is DONE and key not in self.owed:
                    self.versions.pop(key, None)
                elif result != IDLE and key in self.versions:
                    self.owed.add(key)
            case "wait", seconds:
                self.now += seconds
                self._start_due()
        self.schedule.check()

    def _start_due(self):
        deadline, started = self.schedule.find_deadline(), self.schedule.start_due(self.now)
        assert bool(started) == (deadline is not None and deadline <= self.now)
        for key in started:
            assert key not in self.running
            assert len(self.running) < 2 + (key in self.urgent)
            self.owed.remove(key)  # No run is without a cause.
            self.running.append(key)
            self.starts.append(key)


@given(STEPS, st.sampled_from([0.0, 2.0]))
def test_no_wake_up_is_lost_and_no_timer_remains(steps, pause):
    """On the way, `Story` checks the limits, and that no key runs twice at once."""
    story = Story(pause)
    for step in [*steps, *[("finish", 0, IDLE), ("wait", 8)] * 9]:
        story.apply(*step)
    assert (story.owed, story.running, story.schedule.find_deadline()) == (set(), [], None)
    assert len(story.schedule) == len(story.versions)


@given(st.permutations("abcde"), st.lists(RESULTS, min_size=15, max_size=15))
def test_keys_take_turns_in_their_order(keys, results):
    """Neither one that fails nor one that is woken all the time overtakes the others."""
    schedule, starts = Schedule(0.1, 0.5, runs_max=1), []
    schedule.set_keys(dict.fromkeys(keys), 0)
    for now, result in enumerate(results):
        (key,) = schedule.start_due(now)
        starts.append(key)
        schedule.wake(key, now)
        schedule.finish(key, result, now + 1)
    assert starts == keys * 3


def test_hanging_runs_of_one_holder_leave_places_for_others():
    """Its further keys set no deadline, and start when one of its runs ends."""
    schedule = Schedule(1, 1, runs_max=4, find_holder=lambda key: key[0])
    schedule.set_keys(dict.fromkeys(["a1", "a2", "a3", "a4", "a5"]), 0)
    assert (schedule.start_due(0), schedule.find_deadline()) == (["a1", "a2"], None)
    schedule.wake("b1", 1)
    assert schedule.start_due(1) == ["b1"]
    for key in ("a1", "b1"):
        schedule.finish(key, 60, 2)
    assert schedule.start_due(2) == ["a3"]
