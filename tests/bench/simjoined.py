"""Simulated workers that join a real daemon, and report each task as running.

Its standard input has a line of JSON: the manager's API address, the join token, and their number.
It runs until that input ends.
"""

import asyncio
import json
import random
import sys
import time

from simnodes import SIM_CPUS, SIM_MEMORY_BYTES, LightAgent, obey, sim_id

from engine.internode.joinclient import fetch_certificate
from node.process.logging import configure_logging
from nodeport.remotes import Remotes
from nodeport.sessions.client import DispatcherClient
from pki.identity import Credentials
from proto.access.csr import new_key_and_csr
from proto.clock import SystemClock
from proto.objects import NodeAvailability, NodeDescription, Platform, Resources


async def joined_agent(address, token, number):
    name, clock, rng = sim_id(number), SystemClock(), random.Random(number)
    key, csr = new_key_and_csr()
    joined = await fetch_certificate(
        *(address, token, csr),
        hostname=name,
        availability=NodeAvailability.ACTIVE,
        address=f"192.0.2.{number + 1}",
        now=time.time(),
    )
    credentials = Credentials(
        certificate_pem=joined.certificate_pem, key_pem=key, roots_pem=joined.roots_pem
    )
    description = NodeDescription(
        hostname=name,
        platform=Platform(os="linux", architecture="x86_64"),
        resources=Resources(nano_cpus=SIM_CPUS, memory_bytes=SIM_MEMORY_BYTES),
    )
    client = DispatcherClient(
        *(joined.node_id, joined.cluster_id, lambda: credentials, Remotes(joined.managers)),
        clock=clock,
        rng=rng,
        on_session=lambda _told: None,
        describe=lambda: description,
    )
    return LightAgent(joined.node_id, description, client, clock, rng)


async def main(address, token, count):
    configure_logging(is_debug=False)
    agents = [await joined_agent(address, token, number) for number in range(count)]
    running = asyncio.gather(*(agent.run() for agent in agents))
    await obey({})
    running.cancel()


if __name__ == "__main__":
    asyncio.run(main(*json.loads(sys.stdin.readline())))
