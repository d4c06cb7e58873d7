"""Plays seeds or a story's file; see README.md."""

import argparse
import functools
import math
import multiprocessing
import os
import re
import sys
import time
import warnings
from collections import Counter
from pathlib import Path

from tests.sim.cluster.feature import NAMES
from tests.sim.cluster.kinds import KINDS, draw_any_story
from tests.sim.cluster.play import play
from tests.sim.cluster.rare import list_rare_states
from tests.sim.cluster.shrink import shrink_story
from tests.sim.cluster.storyfile import read_story

_SURPRISE = re.compile(r" \* (exit [^0]|never fired)")
"""What fails no story, but its author has to know."""
_LONG_RUN_SEEDS = 2000
"""A run of so many must reach every rare state."""
STORIES_PER_PROCESS = 50
"""Each leaves about 10 MB behind, since killed daemons close nothing."""


def fix_hash_seed():
    """Start the program again, if the order of sets would differ from run to run."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})


def prepare_process():
    """Make runs repeatable and quiet."""
    fix_hash_seed()
    # Killed daemons leave generators behind.
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")


def _parse_count(text):
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return int(text)


def add_drawing_options(parser):
    """Add the options that say which stories are played, and how."""
    parser.add_argument("--seed", type=int, default=0, help="the first")
    parser.add_argument("--minutes", type=float, default=math.inf, help="of CPU time, at most")
    parser.add_argument(
        "--jobs", type=_parse_count, help="child processes, which limit a run's memory"
    )
    parser.add_argument("--features", nargs="*", choices=NAMES, help="instead of drawing them")
    parser.add_argument("--kind", choices=KINDS, help="instead of each in turn")


def report(seed, story, options):
    """Play a story, and print what was asked for."""
    result = play(seed, story)
    if result.failure and options.shrink:
        story = shrink_story(story, lambda lines: play(seed, lines).kind == result.kind)
        result = play(seed, story)
        print(f"# {result.kind}", f"seed {seed}", *story, "", sep="\n")
    if result.failure and options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
        lines = [f"# {result.kind}", f"seed {seed}", *story, ""]
        (options.keep / f"{seed}.story").write_text("\n".join(lines))
        (options.keep / f"{seed}.trace").write_text("\n".join([*result.trace, result.failure, ""]))
    if options.trace:
        print(*result.trace, sep="\n", flush=True)
    elif options.files:
        for line in filter(_SURPRISE.search, result.trace):
            print(line.splitlines()[0], file=sys.stderr)
    if result.failure:
        print(f"seed {seed} failed: {result.failure}", flush=True)
    else:
        print(f"seed {seed} passed", file=sys.stderr)
    return result


def _play_timed(options, item):
    began = time.process_time()
    return report(*item, options)._replace(trace=[]), time.process_time() - began


def _play_all(stories, options):
    """Yield each story's result with its CPU time."""
    play_one = functools.partial(_play_timed, options)
    if not options.jobs:
        yield from map(play_one, stories)
        return
    context = multiprocessing.get_context("fork")
    with context.Pool(options.jobs, maxtasksperchild=STORIES_PER_PROCESS) as pool:
        yield from pool.imap(play_one, stories)


def main():
    """Exit with 1 if a story fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, help="stories, instead of seeds")
    add_drawing_options(parser)
    parser.add_argument("--count", type=_parse_count, default=1)
    parser.add_argument("--shrink", action="store_true", help="print a short story for a failure")
    parser.add_argument("--trace", action="store_true", help="print the logs of all daemons")
    parser.add_argument("--keep", type=Path, help="a folder for the stories and traces that fail")
    options = parser.parse_args()
    if options.files and (options.kind or options.features is not None):
        parser.error("a story's file is not drawn, so --kind and --features do not apply")
    prepare_process()
    seeds = range(options.seed, options.seed + options.count)
    stories = list(map(read_story, options.files)) or (
        (s, draw_any_story(s, options.kind, options.features)) for s in seeds
    )
    results, cpu_seconds = [], 0
    for result, spent in _play_all(stories, options):
        results.append(result)
        cpu_seconds += spent
        if cpu_seconds >= 60 * options.minutes:
            break
    failed, seconds = sum(bool(r.failure) for r in results), sum(r.seconds for r in results)
    rate = seconds / cpu_seconds / 60
    print(f"{failed} of {len(results)} failed; {rate:.1f} hours in a CPU minute", file=sys.stderr)
    reached = Counter(state for result in results for state in result.reached)
    print(
        *(f"{count:6} {state}" for state, count in reached.most_common()), sep="\n", file=sys.stderr
    )
    missed = [state for state in list_rare_states() if state not in reached]
    is_complete = options.features is None and options.kind is None
    if missed and is_complete and len(results) >= _LONG_RUN_SEEDS:
        sys.exit(f"no story has reached: {'; '.join(missed)}")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
