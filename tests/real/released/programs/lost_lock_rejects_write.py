"""Loses its lock because it misses its heartbeat, and catches the error of its fenced write."""

import coord

options = coord.Options(session_ttl=3, default_timeout=60)
with coord.open(data_dir="shared", options=options) as here:
    try:
        with here.lock("report") as hold:
            here.session.beat(within=0.1)
            hold.lost.wait()
            with here.config.transaction() as change:
                change.require(hold)
                change.put("report", "late")
    except coord.LockLost:
        print("the lock was lost")
    print("written:", here.config.get("report"))
    print("exiting")
