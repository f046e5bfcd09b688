"""Reads the status page and its data from the metrics port, on the same machine."""

import os
import urllib.request

import coord

port = int(os.environ["FREE_PORTS"].split()[0])
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
with coord.open(data_dir="shared", metrics=port, options=coord.Options(default_timeout=60)) as here:
    here.config["flag"] = True
    for path in "/", "/report.json", "/jobs.json", "/metrics", "/livez":
        with opener.open(f"http://127.0.0.1:{port}{path}", timeout=60) as response:
            print(path, response.status)
    print("exiting")
