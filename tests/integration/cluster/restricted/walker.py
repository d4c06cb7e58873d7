"""Sends the requests on standard input with a client certificate: `walker.py HOST FOLDER`."""

import http.client
import json
import ssl
import sys

host, folder = sys.argv[1:]
context = ssl.create_default_context(cafile=f"{folder}/ca.pem")
context.load_cert_chain(f"{folder}/cert.pem", f"{folder}/key.pem")
results = []
for method, path, body, headers in json.load(sys.stdin):
    connection = http.client.HTTPSConnection(host, 2377, context=context, timeout=60)
    data = None if body is None else json.dumps(body)
    connection.request(method, path, data, {"Content-Type": "application/json", **headers})
    response = connection.getresponse()
    results.append((response.status, response.read().decode(errors="replace")))
    connection.close()
json.dump(results, sys.stdout)
