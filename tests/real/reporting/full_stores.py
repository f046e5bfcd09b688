"""Makes PostgreSQL or etcd refuse writes as a full server does, while reads keep working."""

import json
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from urllib.parse import urlsplit

from real.reporting.sites import ETCD
from support.waiting import MAX_WAIT

_FILL = """CREATE FUNCTION coord.refuse() RETURNS trigger LANGUAGE plpgsql AS
    $$ BEGIN RAISE 'No space left on device' USING ERRCODE = 'disk_full'; END $$;
    CREATE TRIGGER refuse BEFORE INSERT ON coord.log FOR EACH ROW EXECUTE FUNCTION coord.refuse()"""


@contextmanager
def refusing_writes(site):
    set_full = _set_alarm if site.backend == ETCD else _set_trigger
    set_full(site.address, is_full=True)
    try:
        yield
    finally:
        set_full(site.address, is_full=False)


def _set_trigger(address, is_full):
    import psycopg

    with psycopg.connect(address) as connection:
        connection.execute(_FILL if is_full else "DROP FUNCTION coord.refuse CASCADE")


def _set_alarm(address, is_full):
    request = {"action": "ACTIVATE" if is_full else "DEACTIVATE", "alarm": "NOSPACE", "memberID": 1}
    with closing(HTTPConnection("127.0.0.1", urlsplit(address).port, timeout=MAX_WAIT)) as connection:
        connection.request("POST", "/v3/maintenance/alarm", json.dumps(request))
        assert connection.getresponse().status == 200
