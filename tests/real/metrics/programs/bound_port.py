"""Requests the report from the address of a given peer, and prints the status and the text."""

import http.client
import json
import sys
import time

import coord

address, peer = sys.argv[1:]
with coord.from_env(data_dir="shared", options=coord.Options(default_timeout=60)):
    while True:
        connection = http.client.HTTPConnection(address, 9464, timeout=60, source_address=(peer, 0))
        try:
            connection.request("GET", "/report.json")
            response = connection.getresponse()
            if response.status != 503:  # the report may not exist yet
                break
        except ConnectionRefusedError:
            pass
        connection.close()
        time.sleep(0.1)
    print(json.dumps([response.status, response.read().decode()]))
    connection.close()
