"""The simulated network, which loses, delays, duplicates and reorders messages, or is cut."""

from __future__ import annotations

import random
from collections.abc import Collection

import msgspec

# The numbers of hosts are lower than this.
_HOSTS_MAX = 64
# The fraction of messages to the laggard that is late, by default.
_LAGGARD_LATE = 0.5


class Weather(msgspec.Struct, frozen=True):
    """How the network treats messages; times are in tenths of a tick.

    Attributes:
        loss: the fraction of messages that is lost.
        double: the fraction that arrives twice.
        late: the fraction that is late, by up to `late_time`.
        delay_min: the shortest delay of a message.
        delay_spread: how much longer the delay may be, so that messages overtake each other.
        late_time: how much longer late messages take at most.
    """

    loss: float = 0.0
    double: float = 0.0
    late: float = 0.0
    delay_min: float = 0.5
    delay_spread: float = 1.0
    late_time: float = 200.0


class SimulatedNetwork:
    """Decides when messages arrive, and which do not.

    Attributes:
        weather: how all messages are treated.
        laggard: a host to which many messages are late; 0 for none.
        laggard_late: the fraction of these messages.
    """

    def __init__(self, rng: random.Random, weather: Weather) -> None:
        """Begin with all hosts connected."""
        self._random = rng.random
        self.weather = weather
        self.laggard = 0
        self.laggard_late = _LAGGARD_LATE
        self._cut: set[int] = set()

    def delays(self, sender: int, to: int, late: float = 0.0) -> tuple[float, ...]:
        """Return the delays after which a message arrives: none, one, or two if it is duplicated.

        Args:
            sender: the sending host.
            to: the receiving host.
            late: an additional delay.
        """
        if self._cut and sender * _HOSTS_MAX + to in self._cut:
            return ()
        weather = self.weather
        chance = self._random()
        if chance < weather.loss:
            return ()
        delay = late + weather.delay_min + weather.delay_spread * self._random()
        chance -= weather.loss
        if chance < weather.late or (to == self.laggard and chance < self.laggard_late):
            return (delay + weather.late_time * self._random(),)
        if chance > 1.0 - weather.double - weather.loss:
            return (delay, delay + weather.delay_spread * self._random() * 4)
        return (delay,)

    def cut(self, sender: int, to: int) -> None:
        """Drop all messages from one host to another, in this direction only."""
        assert 0 < sender < _HOSTS_MAX
        assert 0 < to < _HOSTS_MAX
        self._cut.add(sender * _HOSTS_MAX + to)

    def split(self, some: Collection[int], others: Collection[int]) -> None:
        """Drop all messages between two groups of hosts."""
        for a in some:
            for b in others:
                self.cut(a, b)
                self.cut(b, a)

    def heal(self) -> None:
        """Connect all hosts again."""
        self._cut.clear()
        self.laggard = 0
        self.laggard_late = _LAGGARD_LATE

    def is_cut(self, sender: int, to: int) -> bool:
        """Tell whether messages from one host to another are dropped."""
        return sender * _HOSTS_MAX + to in self._cut

    @property
    def is_whole(self) -> bool:
        """Whether all hosts are connected."""
        return not self._cut
