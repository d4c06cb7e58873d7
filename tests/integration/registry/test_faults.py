"""Pushes while managers lose power and garbage is collected."""

import http.client
import itertools
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.registry.site import digest_of, image_of, registry_site, tar_of
from tests.support.repetitions import choose_count

pytestmark = [pytest.mark.integration, pytest.mark.long]
PUSHES = choose_count(40, 200)
SEED = int(os.environ.get("SWARM_SEED", "1"))
MANAGERS = ("m1", "m2", "m3")
PUSHERS = 4
PUSHES_PER_FAULT = 25
NAME = "ops/faults"


def image_number(number):
    """Return an image whose first layer returns every 20 images, when it may be garbage."""
    shared = tar_of({"shared": random.Random(number % 20).randbytes(200_000)})
    return image_of(shared, tar_of({"own": random.Random(-number).randbytes(50_000)}))


def persistently(site, rng, request, statuses):
    """Repeat a request at random managers, as a client behind a load balancer would."""
    deadline, failures = time.monotonic() + 120, {}
    while time.monotonic() < deadline:
        manager = rng.choice(MANAGERS)
        try:
            answer = request(site.alice.at(manager))
        except (OSError, http.client.HTTPException) as error:
            failures[manager] = error
        else:
            if answer.status in statuses:
                return
            failures[manager] = answer.status, answer.body
        time.sleep(0.1)
    pytest.fail(f"no manager has accepted the request: {failures}")


def push_as_docker_does(client, image, tag):
    """Upload only the blobs that the registry does not report."""
    for blob in image.blobs:
        if client("HEAD", f"/v2/{NAME}/blobs/{digest_of(blob)}").status != http.HTTPStatus.OK:
            client.put_blob(NAME, blob)
    return client.put_manifest(NAME, image, tag)


def lose_power(site, victim):
    """Cut a manager's power, and start it without the blobs that it wrote last.

    The lab keeps what was not synced, so this does the worst that a power cut could.
    """
    site.cluster.lab.kill(victim)
    for path in (site.cluster.host(victim).state / "blobs/sha256").iterdir():
        if time.time() - path.stat().st_mtime < 1:
            path.unlink()
    time.sleep(2)
    site.cluster.lab.start(victim)


def await_pushes(done, pushers):
    """Wait for half of the pushes between two faults; raise the error of a pusher that failed."""
    for _ in range(PUSHES_PER_FAULT // 2):
        while not done.acquire(timeout=1):
            for pusher in pushers:
                if pusher.done():
                    pusher.result()


@pytest.fixture(scope="module")
def site():
    """Three managers."""
    with registry_site("rf", 3, 0) as found:
        found.swarm("repo", "create", NAME)
        yield found


@pytest.mark.repeated
def test_no_acknowledged_image_is_lost(site):
    """Two of three images are deleted again, so blobs are removed while others name them."""
    numbers, kept, done = itertools.count(1), {}, threading.Semaphore(0)

    def push_all(site, seed):
        rng = random.Random(seed)
        while (number := next(numbers)) <= PUSHES:
            image, tag = image_number(number), str(number)
            persistently(site, rng, lambda client: push_as_docker_does(client, image, tag), {201})  # noqa: B023 -- called at once
            if rng.randrange(3):
                path = f"/v2/{NAME}/manifests/{image.digest}"
                persistently(site, rng, lambda client: client("DELETE", path), {202, 404})  # noqa: B023 -- the same
            else:
                kept[tag] = image
            done.release()
            time.sleep(rng.uniform(0.2, 0.6))

    with ThreadPoolExecutor(PUSHERS) as pool:
        pushers = [pool.submit(push_all, site, SEED * 100 + i) for i in range(PUSHERS)]
        for fault in range(PUSHES // PUSHES_PER_FAULT):
            await_pushes(done, pushers)
            lose_power(site, MANAGERS[fault % 3])
            await_pushes(done, pushers)
        for pusher in pushers:
            pusher.result()
        assert len(kept) >= PUSHES // 10
        for manager in MANAGERS:
            client = site.alice.at(manager)
            persistently(site, random.Random(0), lambda _: client("GET", "/v2/"), {200})  # noqa: B023 -- the same
            assert sorted(client.tags(NAME)) == sorted(kept)
            for tag, image in kept.items():
                assert client("GET", f"/v2/{NAME}/manifests/{tag}").body == image.manifest
                for blob in image.blobs:
                    assert client("GET", f"/v2/{NAME}/blobs/{digest_of(blob)}").body == blob


def test_a_manager_without_a_link_to_the_leader_says_so(site):
    """It still reaches the third manager, so it does not know whether there is a quorum."""
    nodes = site.cluster.nodes("m1")
    leader = next(name for name in MANAGERS if nodes[name]["ManagerStatus"].get("Leader"))
    follower = next(name for name in MANAGERS if name != leader)
    site.cluster.lab.cut(leader, [follower])
    answer = site.alice.at(follower)("GET", f"/v2/{NAME}/tags/list")
    # It succeeds only if the managers have meanwhile elected one that it reaches.
    assert answer.status == http.HTTPStatus.OK or answer.error == (503, "UNAVAILABLE")
