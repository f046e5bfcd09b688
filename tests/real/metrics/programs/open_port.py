"""Uses a lock and a job key from a request, and prints the status and the text of each URL as JSON."""

import json
import sys
import time
import urllib.error
import urllib.request

import coord

customer, token, *urls = sys.argv[1:]
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# The port must trust only the connection's address.
opener.addheaders = [("Host", "localhost"), ("X-Forwarded-For", "127.0.0.1"), ("Remote-Addr", "127.0.0.1")]


def fetch(url):
    try:
        response = opener.open(url, timeout=60)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


with coord.from_env(data_dir="shared", options=coord.Options(default_timeout=60)) as here:
    here.once("reset", lock_per_key=True, keep=3600)(lambda key: None)(key=token)
    with here.election("leader").lead(), here.lock(f"customer/{customer}", metric_label="customer/*"):
        # The pages are cached, so they show the names after a while.
        while True:
            responses = {url: fetch(url) for url in urls}
            is_elected = all(responses[url][0] == 200 for url in urls if url.endswith("/elected/leader"))
            if is_elected and customer in str(responses) and token in str(responses):
                break
            time.sleep(0.1)
print(json.dumps(responses))
