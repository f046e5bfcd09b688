"""The `coord` command-line tool, with one package of subcommands per subject. The library does not depend on it.

`connection.selection` chooses the group. Each request then runs one of `coord._backends.control.operations`. For a
member on this machine, the operation runs in that member, behind its control socket, which needs no CURVE key.
Otherwise, `connection.in_process` calls it in the command's process, on a client or on a stopped member's files.
"""
