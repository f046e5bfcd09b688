"""Loses its leadership because it misses its heartbeat, and catches the error at the end of its block."""

import coord

options = coord.Options(session_ttl=3, default_timeout=60)
with coord.open(data_dir="shared", options=options) as here:
    try:
        with here.election("mail").lead() as leadership:
            here.session.beat(within=0.1)
            leadership.lost.wait()
    except coord.LeadershipLost:
        print("the leadership was lost")
    print("exiting")
