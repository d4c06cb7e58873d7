"""nftables in a task's network namespace, for the rules that enforce a lease."""

import math
import re


class Fence:
    """Takes the transactions of one namespace."""

    def __init__(self, clock):
        self._clock, self._drops, self._rule_ends, self._element_end = clock, False, [], -math.inf

    def run(self, transaction):
        for line in transaction.splitlines():
            if line.startswith(("delete table", "flush table")):
                self._rule_ends = []
            if line.startswith(("delete table", "flush set")):
                self._element_end = -math.inf
            if line.startswith(("delete table", "add chain")):
                self._drops = "policy drop" in line
            elif found := re.search(r"@sw_lease (?:meta time < (\d+) )?accept", line):
                self._rule_ends.append(float(found[1] or math.inf))
            elif found := re.search(r"ipv4 timeout (\d+)s(\d+)ms", line):
                self._element_end = self._clock.monotonic() + int(found[1]) + int(found[2]) / 1000

    def passes(self):
        """Tell whether a packet can leave now."""
        has_rule = any(self._clock.wall() < end for end in self._rule_ends)
        return not self._drops or (has_rule and self._clock.monotonic() < self._element_end)
