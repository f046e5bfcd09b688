"""The PostgreSQL servers of one crash matrix setup, as clients reach them."""

from contextlib import ExitStack, closing

from support.databases import Postgres, template
from support.pgbouncer import PgBouncer
from support.postgres_proxy import Proxy
from support.standby import Standby


class Deployment(ExitStack):
    """Clients connect to `port`, which leads through PgBouncer if `pooled`, and to the current `primary`."""

    def __init__(self, *, pooled, replicated):
        super().__init__()
        self._replicated, self.standby = replicated, None
        with ExitStack() as stack:
            self.primary = Postgres(template=template()).__enter__()
            stack.callback(self._remove_servers)
            self.port = self.primary.port
            if replicated:
                # Like a virtual IP address, it moves to the new primary.
                self._address = stack.enter_context(closing(Proxy(self.port)))
                self.port = self._address.port
            if pooled:
                self.pgbouncer = stack.enter_context(PgBouncer(self.port))
                self.port = self.pgbouncer.port
            self.push(stack.pop_all())

    def replace_standby(self):
        """Start a synchronous standby if the setup has one and the last was promoted."""
        if self._replicated and self.standby is None:
            self.standby = Standby(self.primary).__enter__()

    def fail_over(self):
        self.standby.fail_over()
        self.primary.__exit__()
        self.primary, self.standby = self.standby, None
        self._address.target = self.primary.port

    def _remove_servers(self):
        self.primary.__exit__()
        if self.standby is not None:
            self.standby.__exit__()
