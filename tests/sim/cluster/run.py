"""Plays seeds or a story's file; see README.md."""

import argparse
import os
import sys
import time
from pathlib import Path

from tests.sim.cluster.feature import NAMES
from tests.sim.cluster.play import play
from tests.sim.cluster.shrink import shrink_story
from tests.sim.cluster.stories import draw_story


def fix_hash_seed():
    """Start the program again, if the order of sets would differ from run to run."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})


def read_story(path):
    """Return the seed and the lines of a file."""
    first, *lines = [line for line in path.read_text().splitlines() if line and line[0] != "#"]
    return int(first.removeprefix("seed ")), lines


def report(seed, story, options):
    """Play a story, and print what was asked for."""
    result = play(seed, story)
    if result.failure and options.shrink:
        story = shrink_story(story, lambda lines: play(seed, lines).kind == result.kind)
        result = play(seed, story)
        print(f"# {result.kind}", f"seed {seed}", *story, "", sep="\n")
    if options.trace:
        print(*result.trace, sep="\n")
    if result.failure:
        print(f"seed {seed} failed: {result.failure}", flush=True)
    else:
        print(f"seed {seed} passed", file=sys.stderr)
    return result


def main():
    """Exit with 1 if a story fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, help="stories, instead of seeds")
    parser.add_argument("--seed", type=int, default=0, help="the first")
    parser.add_argument("--count", type=int, default=1)
    parser.add_argument("--features", nargs="*", choices=NAMES, help="instead of drawing them")
    parser.add_argument("--shrink", action="store_true", help="print a short story for a failure")
    parser.add_argument("--trace", action="store_true", help="print the logs of all daemons")
    options = parser.parse_args()
    fix_hash_seed()
    seeds = range(options.seed, options.seed + options.count)
    stories = list(map(read_story, options.files)) or [
        (s, draw_story(s, options.features)) for s in seeds
    ]
    results = [report(seed, story, options)._replace(trace=[]) for seed, story in stories]
    failed, seconds = sum(bool(r.failure) for r in results), sum(r.seconds for r in results)
    rate = seconds / time.process_time() / 60
    print(f"{failed} of {len(results)} failed; {rate:.1f} hours in a CPU minute", file=sys.stderr)
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
