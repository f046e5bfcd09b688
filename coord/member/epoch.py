"""The epoch of a new group, with which all its fencing tokens begin."""

from __future__ import annotations

import time

from coord.system.logs import Log

_log = Log("coord.host")

#: Epochs count minutes from here, 2025-01-01: a group that forgot everything gets a later one when it is founded anew.
_EPOCH_BEGAN = 1_735_689_600
#: Of the volatile group that this process has founded last.
_last_epoch = 0


def founding_epoch(volatile: bool = False) -> int:
    """Minutes since 2025: the epoch of a group founded now. volatile: the member has forgotten all earlier groups; so
    this is more than the epoch of those that this process has founded."""
    global _last_epoch
    now = time.time()
    if now < _EPOCH_BEGAN:
        _log.warning(
            "the clock says %s, so fencing tokens may begin anew with each start of a member without a data_dir, and "
            "be refused: set the clock before the start, or give a data_dir",
            time.strftime("%Y-%m-%d", time.gmtime(now)),
        )
    epoch = max(1, int(now - _EPOCH_BEGAN) // 60)
    if volatile:
        epoch = _last_epoch = max(epoch, _last_epoch + 1)
    return epoch
