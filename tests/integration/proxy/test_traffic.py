"""From the proxies' counters to the lists, the metrics and a failed canary, in a lab."""

import subprocess

import pytest

from manager.orchestrator.updates.errorrates import ERRORS_MIN

URL = "https://canary.test/"
# BusyBox's httpd sends what a CGI program prints.
PROGRAM = "mkdir -p /tmp/www/cgi-bin; printf '#!/bin/sh\\necho Status: %s X; echo; echo hi' $STATUS > /tmp/www/cgi-bin/index.cgi; chmod +x /tmp/www/cgi-bin/*; exec httpd -f -p 80 -h /tmp/www"  # noqa: E501


@pytest.mark.capability("a canary whose requests fail is rolled back")
def test_failed_requests_roll_an_update_back(proxy_lab, eventually):
    """The new task runs, so nothing but its responses can fail the update."""
    lab = proxy_lab
    lab.swarm(
        *("m1", "service", "create", "-d", "--name", "canary", "--route", "canary.test:80"),
        *("--env", "STATUS=200", "--stop-grace-period", "1s", "--update-order", "start-first"),
        *("--update-failure-action", "rollback", "--update-monitor", "10m"),
        *("--entrypoint", "sh", "web:1", "-c", PROGRAM),
    )

    def request():
        subprocess.run(
            lab.curl("w1", URL, *[URL] * 9), capture_output=True, timeout=60, check=False
        )

    def rate():
        request()
        (route,) = lab.api("m1", "GET", "/proxy/v1/routes?service=canary")
        return route["Traffic"]["RequestsPerSecond"]

    def rollback():
        request()
        service = lab.api("m1", "GET", "/services/canary")
        return "rollback" in service.get("UpdateStatus", {}).get("State", "") and service

    try:
        lab.wait_for(URL)
        eventually(rate, what="the leader knows of requests")
        lab.swarm("m1", "service", "update", "-d", "--env-add", "STATUS=500", "canary")
        service = eventually(rollback, what="the update is rolled back")
        assert service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["STATUS=200"]
        assert "canary.test" in lab.swarm("m1", "route", "stats", "canary").stdout
        socket = lab.host("w1").socket
        metrics = subprocess.check_output(
            ["curl", "-sS", "--unix-socket", socket, "http://swarm/metrics"], text=True
        )
        errors = metrics.partition('swarm_route_errors_total{route="canary.test"} ')[2]
        assert int(errors.split()[0]) >= ERRORS_MIN
    finally:
        lab.swarm("m1", "service", "rm", "canary")
