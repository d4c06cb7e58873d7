"""Times each command and each route that reads, on a small cluster and on one ten times as large.

`survey/script.txt` has the rows, and the reasons for what is left out; `survey/inputs.py` has the
sizes. Both clusters are real labs of a manager and two workers, and run one after the other.
Prints the slowest rows, and those whose CPU time grows faster than their input. The daemons' CPU
time includes their background work, which the section `idle` shows alone.
Exits with 1 if a step fails, or if a command or route has neither a row nor a reason.
"""

import argparse
import contextlib
import json
import random
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from lab.switch import CLIENT_ADDRESS
from tests.bench.survey.inputs import Inputs
from tests.bench.survey.report import Row, format_report
from tests.bench.survey.runner import Runner, StepError
from tests.bench.survey.script import find_gaps, read_script
from tests.integration.backups.conftest import run_cluster
from tests.integration.registry.site import Site
from tests.support import alertreceiver
from tests.support.gitserver import run_git_server

FACTOR = 10


@contextlib.contextmanager
def run_site(seed, scale):
    """Provide the runner for a filled cluster, with a git server and a webhook beside it."""
    with run_cluster("survey", 1, 2) as cluster:
        lab, site = cluster.lab, Site(cluster)
        site.swarm("node", "update", "--availability", "pause", "w2")
        site.swarm("proxy", "enable", "--issuer", "cluster")
        with (
            run_git_server(lab.data / "git", CLIENT_ADDRESS, 8090, lab.switch().enter) as git,
            alertreceiver.run_receiver(lab),
        ):
            inputs = Inputs(site, lab.data / "home", git, random.Random(seed), scale)
            inputs.create()
            more = {"hook": alertreceiver.URL, "ca": str(site.ca)}
            yield Runner(site, inputs.top, inputs.variables | more)


def run_steps(runner, steps):
    """Return the costs by the steps' positions, and the failures."""
    costs, failures, section = {}, [], ""
    for position, step in enumerate(steps):
        if step.section != section:
            section, runner.folder = step.section, runner.top
            print(time.strftime("%X"), section, file=sys.stderr, flush=True)
        try:
            if cost := runner.run(step):
                costs[position] = cost
        except (StepError, OSError) as error:
            failures.append(f"[{section}] {step.line}: {error}")
            print("FAILED", failures[-1], file=sys.stderr, flush=True)
    return costs, failures


def main():
    script = read_script()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(10**9))
    parser.add_argument("--only", type=lambda text: text.split(","), help="names of sections")
    parser.add_argument("--scale", type=int, default=1, help="a factor for both clusters")
    parser.add_argument("--top", type=int, default=20, help="the length of each table")
    parser.add_argument("--out", type=Path, help="a JSON file for the costs of all rows")
    options = parser.parse_args()
    sections = {step.section for step in script.steps}
    if not sections.issuperset(options.only or ()):
        parser.error(f"the sections are {', '.join(sorted(sections))}")
    steps = [step for step in script.steps if step.section in (options.only or sections)]
    print(f"--seed {options.seed}", flush=True)
    failures, costs = find_gaps(script), []
    for scale in (options.scale, options.scale * FACTOR):
        with run_site(options.seed, scale) as runner:
            found, failed = run_steps(runner, steps)
        costs.append(found)
        failures += [f"at scale {scale}: {failure}" for failure in failed]
    small, large = costs
    rows = [
        Row(f"[{steps[i].section}] {steps[i].line}", small[i], large[i])
        for i in small
        if i in large
    ]
    if options.out:
        options.out.write_text(json.dumps(rows))
    print(format_report(rows, FACTOR, options.top))
    print(f"\n{len(rows)} rows, {len(failures)} failures", *failures, sep="\n")
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main())
