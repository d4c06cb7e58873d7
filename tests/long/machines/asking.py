"""Asks hosts for a page in turn until standard input ends: asking.py PAGE HOST...

Prints how many answers were right, and the failures. No request is tried twice.
"""

import http.client
import itertools
import json
import select
import sys
import time
from contextlib import closing

page, *hosts = sys.argv[1:]
answered, failures = 0, []
for host in itertools.cycle(hosts):
    if select.select([sys.stdin], [], [], 0.02)[0]:
        break
    try:
        with closing(http.client.HTTPConnection(host, 8080, timeout=10)) as connection:
            connection.request("GET", "/")
            answer = connection.getresponse().read().decode()
    except (OSError, http.client.HTTPException) as error:
        answer = repr(error)
    if answer == page:
        answered += 1
    else:
        failures.append(f"{time.strftime('%X')} {host}: {answer}")
print(json.dumps([answered, failures]))
