"""A part of the product that only some stories use. Each module of `features` has one."""

import contextlib
import importlib
from abc import ABC, abstractmethod
from pathlib import Path
from typing import ClassVar

NAMES = sorted(path.stem for path in Path(__file__).with_name("features").glob("*.py"))
RECOVERY_SECONDS = 150.0
"""More than two restart delays at their longest."""


class Feature(ABC):
    """Brings its own commands, models, faults and checks. Checks yield their findings.

    The ledger and the check of containers leave out its services, whose names begin with the
    feature's name.

    Attributes:
        needs: the features that a story with this one also has, and that are set up first.
        likes: those that it has half of the time.
        is_alone: whether it goes only with those that it likes, as it breaks what others expect.
        is_special: whether mixed stories leave it out.
        init_options: for `swarm init`.
        rare_states: what a long run must pass to `Cluster.reach` at least once.
        procedures: for `search_crashes.py`, by name. The first line of each is `cluster …`, the
            last is the procedure, and the others prepare it.
    """

    needs = likes = rare_states = ()
    is_alone, is_special, init_options = False, False, ""
    procedures: ClassVar = {}

    def __init__(self, cluster):
        self.cluster = cluster

    @staticmethod
    @abstractmethod
    def draw_lines(rng, managers, hosts):
        """Yield lines for a story without end. The list of managers changes as the story goes."""

    def install(self):
        """Return a context manager for the whole run; no host exists yet."""
        return contextlib.nullcontext()

    def list_models(self, _host):
        """Return models of `external` functions, for each start of a daemon."""
        return {}

    def list_programs(self, _host):
        """Return models of programs by their names; see `programs.py`."""
        return {}

    def prepare_join(self, _host):
        """Return options for a host's first `swarm join`."""
        return ""

    def set_up(self):  # noqa: B027 -- optional
        """Prepare the new cluster, before any fault."""

    def perform(self, words):
        """Carry out a line that begins with the feature's name."""
        raise ValueError(f"{type(self).__name__} has no lines of its own: {words}")

    def announce(self, words):  # noqa: B027 -- optional
        """See any command of the story before it runs."""

    def record(self, words, outcome):  # noqa: B027 -- optional
        """See any command of the story."""

    def check_recovery(self, _manager):
        """Is called at each line `recover`, until it finds nothing. Nothing is repaired before."""
        return ()

    def repair(self):  # noqa: B027 -- optional
        """Do what a user has to do after the faults, before the nodes can work."""

    def repair_services(self, manager):  # noqa: B027 -- optional
        """Do what a user has to do once all nodes work and are active."""

    def check(self, _manager):
        """Is called after the faults have ended, until it finds nothing."""
        return ()

    def summarize(self, _manager):
        """Return what must be the same after a procedure, with or without a crash."""
        return ()

    def tear_down(self, manager):  # noqa: B027 -- optional
        """Remove what the feature has created, and what keeps writing or alerting by design."""

    def check_leftovers(self, _manager):
        """Is called after all services were removed, until it finds nothing."""
        return ()


def load_feature(name):
    """Return the class of a feature."""
    return importlib.import_module(f"tests.sim.cluster.features.{name}").FEATURE


def add_needs(names):
    """Return the features, each after those that it needs."""
    lists = ([*add_needs(load_feature(name).needs), name] for name in names)
    return list(dict.fromkeys(name for names in lists for name in names))
