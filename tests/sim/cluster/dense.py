"""Draws a dense story: many commands, one fault at a time, and a recovery after each.

Overlapping faults excuse almost any outcome. After a single one, the exact checks apply.
"""

import random

from .faults import OF_ALL_HOSTS
from .feature import add_needs, load_feature

_SHAPES = ((1, 1), (1, 2), (3, 0), (1, 2), (3, 1))
_SUBJECTS = (
    *("keep", "site data", "team secret", "crowd upgrade", "tune", "site place"),
    *("crowd small", "app policy", "site team", "cron wiring", "crowd nat"),
    *("backup", "replica"),
)
"""Mostly features that need no outside program, and so cost little."""
_FAMILIES = (
    ("cut", "isolate", "pause"),
    ("unplug", "reboot"),
    ("disconnect", "black-out"),
    ("kill", "restart", "reset"),
    ("fail-memory", "fail-writes", "fail-disk", "fill-disk"),
    ("cut-until-down", "pause-until-down"),
    ("lag", "slow-cpu", "slow-disk", "slow-kernel", "slow-threads", "slow-runtime", "rough"),
    ("advance-clock", "rewind-clock"),
)
"""The lengths of the three lists and the number of kinds are coprime, so that seeds in a row try
each combination."""
_EVENTS = ("start", "start", "stop", "exit")
_ROUNDS = 3
_FLAPS = 6


def _draw_commands(rng, sources, count):
    for _ in range(count):
        yield from next(rng.choice(sources)).splitlines()
        if seconds := rng.choice((0, 0.1, 1, 4, 4)):
            yield f"wait {seconds}"


def _draw_fault(rng, kind, hosts):
    """Yield the lines of a fault that flaps, ends near the heartbeat timeout, or outlasts it."""
    victim = rng.choice(hosts[1:])
    if kind in OF_ALL_HOSTS:
        yield f"after {rng.random():.3f} {kind} for {rng.uniform(2, 12):.2f}"
        return
    if kind.endswith("until-down"):
        yield f"at {rng.choice(_EVENTS)} {kind} {victim} for {rng.random() ** 3:.3f}"
        return
    if kind.endswith("clock"):  # It concerns the waits that the commands have left behind.
        yield f"wait {rng.randint(2, 20)}"
        for delay in (0, 0.5, 6):
            host, seconds = rng.choice((victim, "leader", "leader")), rng.uniform(2, 12)
            yield f"after {delay} {kind} {host} for {seconds:.2f}"
        return
    if kind == "cut":
        victim = " ".join(rng.sample((victim, "leader"), 2))
    elif kind.startswith(("fail", "fill")) or rng.random() < 0.25:
        victim = "leader"
    if rng.random() < 0.25:
        period = rng.uniform(1.2, 2.5)
        yield from (f"after {i * period:.2f} {kind} {victim} for 0.1" for i in range(_FLAPS))
    else:
        moment = rng.choice((*(f"at {event}" for event in _EVENTS), "after 0.01"))
        yield f"{moment} {kind} {victim} for {rng.uniform(2, rng.choice((5, 5, 12))):.2f}"


def draw_dense_story(seed, features=None):
    """Return the lines of a story."""
    rng, shape = random.Random(f"{seed}/dense"), _SHAPES[seed % len(_SHAPES)]
    hosts = [f"n{i + 1}" for i in range(sum(shape))]
    names = add_needs(features or _SUBJECTS[seed % len(_SUBJECTS)].split())
    sources = [load_feature(name).draw_lines(rng, hosts[: shape[0]], hosts) for name in names]
    lines = [
        " ".join(["cluster", *map(str, shape), *names]),
        "n1$ network create -d overlay net",
        f"n1$ update --task-history-limit {rng.choice((0, 1, 5))}",
        "wait 10",
    ]
    for number in range(_ROUNDS):
        speaking = sources[: number + 1]  # The first feature begins alone.
        lines += _draw_commands(rng, speaking, rng.randint(0, 8))
        lines += _draw_fault(rng, rng.choice(_FAMILIES[seed % len(_FAMILIES)]), hosts)
        lines += _draw_commands(rng, speaking, rng.randint(1, 2))
        lines += ["wait 2", "recover"]
    return lines
