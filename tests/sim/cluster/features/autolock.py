"""Managers lock at each start, and the unlock key changes. One of the keys always opens them."""

from unittest import mock

from pki.kek import Kek
from tests.sim.cluster.feature import Feature


class Autolock(Feature):
    """`autolock unlock` tries the keys on each locked manager, the newest first."""

    likes = ("pager",)

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        changes = ("unlock-key --rotate -q", "update --autolock=false", "update --autolock=true")
        while True:
            yield f"{rng.choice(managers)}$ {rng.choice(changes)}"
            if rng.random() < 0.2:
                yield f"after 0 kill {rng.choice(managers)} for 1\nwait {rng.uniform(5, 60):.2f}"
            yield "autolock unlock"

    def install(self):
        """Note each key where it is drawn, since a fault may swallow the response with it."""
        self._keys, generate = [], Kek.generate

        def note_key(draw):
            self._keys.insert(0, (key := generate(draw)).format())
            return key

        return mock.patch("manager.control.cluster.Kek", wraps=Kek, generate=note_key)

    def set_up(self):
        self.cluster.require("n1", "update --autolock=true")

    def perform(self, _words):
        self.repair()

    def repair(self):
        for name in self.cluster.hosts:
            for key in self._keys:
                outcome = self.cluster.run(name, "unlock", key)
                if not outcome.code or "not locked" in outcome.errors:
                    break


FEATURE = Autolock
