"""A nested block of the same lock raises AlreadyHeld. Without a timeout, that error is not retryable."""

import coord

with coord.from_env(data_dir="shared") as here:
    with here.lock("account"):
        try:
            with here.lock("account", timeout=5):
                print("entered")
        except coord.AlreadyHeld:
            print("already held")
        try:
            with here.lock("account"):
                print("entered")
        except coord.RetryableError:
            print("retrying")
        except coord.PermanentError:
            print("giving up")
    print("exiting")
