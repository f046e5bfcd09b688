"""A client whose members' host names do not resolve."""

import coord
from support.name_server import without_dns
from support.waiting import until


def test_the_error_names_the_lookup(monkeypatch):
    without_dns(monkeypatch)

    def error():
        try:
            with coord.Client("tcp://a.test:7400", registry=None, options=coord.Options(default_timeout=0.5)) as client:
                client.config["key"] = 1
        except coord.Unavailable as failure:
            return str(failure)

    until(lambda: "the DNS name a.test does not resolve" in error(), "an error that names the lookup")
