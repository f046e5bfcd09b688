"""Chooses a remedy from the error that occurred. Exceptions, the log, the commands and the dashboard take it from here.

An unknown error has the remedy "", because a guess sends the operator in the wrong direction. The message then only
quotes the error. A remedy must not contain "; ", at which some callers cut a message.
"""

import errno
import os
import re
import shlex

_FILES: dict[int | None, str] = {
    errno.ENOSPC: "Free up space or inodes on that file system, outside the data directory (see df -h and df -i).",
    errno.EDQUOT: "Free up space or inodes on that file system, outside the data directory, or raise the user's quota.",
    errno.EROFS: "Mount that file system read-write, unless the kernel's log shows a disk error as the cause.",
    errno.EACCES: "Give this user access to that path and its parent directories, or run as a user who has access.",
    errno.EMFILE: (
        "Fix any leak of file descriptors, or raise the open file limit (ulimit -n, or LimitNOFILE in a systemd unit)."
    ),
    errno.ENFILE: "Close files on this machine, or raise its limit on open files (fs.file-max on Linux).",
    errno.EFBIG: "Raise the file size limit (ulimit -f, or LimitFSIZE in a systemd unit).",
    errno.EIO: "Check the kernel's log for disk errors, and repair or replace the disk.",
    errno.ENOENT: "Correct the path, or restore the missing file or directory. Create it only if it has never existed.",
    errno.ENOTDIR: "Correct the path, which leads through a file.",
}

START_NODE = "Check that your application or `coord node` is running."
_START_SERVER = "Start the server, or correct the host and port in the address."
#: libpq and urllib3 pass on the errno of a failed connection only as text.
_CONNECTIONS = {
    re.escape(os.strerror(errno.ENFILE)): _FILES[errno.ENFILE],  # first, because its text contains the next one
    re.escape(os.strerror(errno.EMFILE)): _FILES[errno.EMFILE],
    rf"{re.escape(os.strerror(errno.ECONNREFUSED))}|on socket .* {re.escape(os.strerror(errno.ENOENT))}": _START_SERVER,
    "|".join(re.escape(os.strerror(number)) for number in (errno.EHOSTUNREACH, errno.ENETUNREACH)): (
        "Repair the network route to the server, or correct the host in the address."
    ),
    r"cannot resolve|could not translate host name|Name or service not known|failure in name resolution": (
        "Correct the host name in the address, or repair DNS."
    ),
}

GRANT_SCHEMA = "Have an administrator run the SQL that `coord schema --role {role}` prints."
#: `--clean` removes the functions and any remaining table. A process cannot start an empty group meanwhile.
RESTORE_TABLES = (
    "If a restore is running, wait for it. To restore the tables from a dump, run "
    '`pg_restore --clean --if-exists --single-transaction --schema=coord --dbname "$ADMIN_URL" FILE`. '
    'For a backup from `coord snapshot save`, follow "A restore on PostgreSQL" in docs/operations/recovery.md. '
    "To start empty instead, which discards all groups in this database, stop the application, run "
    """`psql "$ADMIN_URL" -c 'DROP SCHEMA coord CASCADE'`{then}, and start the application."""
)
MAKE_WRITABLE = (
    "If it is a standby, use the address of the primary. Otherwise, turn off default_transaction_read_only for the "
    "server, the database and the role. Some providers turn that setting on when the disk is nearly full."
)
_FIND_BLOCKER = "Check pg_stat_activity for a session that holds a lock or waits for a standby."
_SQLSTATES = {
    "25006": MAKE_WRITABLE,  # read_only_sql_transaction
    "42501": GRANT_SCHEMA,  # insufficient_privilege
    "53100": "Free up space or inodes on the database server's disk.",  # disk_full
    "55P03": _FIND_BLOCKER,  # lock_not_available
    "57014": _FIND_BLOCKER,  # query_canceled
}
_FOREIGN_SCHEMA = "Check that the server is PostgreSQL, and that nothing else uses a schema of that name."
#: The classes of SQLSTATEs for an unsupported feature, an invalid schema, and an unknown object or syntax.
_FOREIGN_CLASSES = "0A", "3F", "42"

#: libpq reports no SQLSTATE for a failed login, so these phrases of libpq, PostgreSQL and poolers identify the failures
#: that a retry does not fix. Any other failure is retried, including those in another language.
_REFUSED_LOGINS = {
    r"authentication failed|no password supplied|wrong password|(role|database) .* does not exist"
    r"|no such (user|database)|user not found": "Check the user, password and database in the address or its passfile.",
    r"permission denied for database": "Grant the role CONNECT on the database, or use another role.",
    r"not permitted to log in": "Give the role the attribute LOGIN, or use another role.",
    r"pg_hba\.conf": "Check the user, database and sslmode in the address, or allow them in the server's pg_hba.conf.",
    r"certificate|private key|does not support SSL|SSL required|connection is insecure|channel binding"
    r"|authentication method requirement|invalid (\S+ value|value for|command-line)|could not match \d"
    r"|unsupported startup parameter|unrecognized configuration parameter|definition of service|service file": (
        "Check sslmode, the certificates and the other options in the address."
    ),
}
#: A server's response comes before the network's errors, because a name may also have addresses where nothing listens.
_FAILED_LOGINS = {
    r"too many clients|remaining connection slots": "Close other connections to the server, or raise max_connections.",
    r"too many connections for": "Close other connections of that role or database, or raise its CONNECTION LIMIT.",
    r"max_client_conn": "Close other connections to the pooler, or raise its max_client_conn.",
    **_CONNECTIONS,
    r"did not respond within": (
        "Check the network, and that the server is not paused or overloaded. A pooler in session mode also stops "
        "responding when its pool is full, which is at 20 connections by default in PgBouncer."
    ),
}

ETCD_LOGIN = "Check the user and password in the address."
ETCD_PERMISSION = "Give the user a role that can read and write the group's prefix."
ETCD_SPACE = (
    "Delete unneeded keys with `etcdctl del`, then run `etcdctl compact REVISION`, `etcdctl defrag` and "
    "`etcdctl alarm disarm`."
)
#: OpenSSL's codes for a certificate that no trusted issuer has signed.
_UNKNOWN_ISSUER = 2, 7, 18, 19, 20, 21

_ALL = [START_NODE, RESTORE_TABLES, _FOREIGN_SCHEMA, ETCD_LOGIN, ETCD_PERMISSION, ETCD_SPACE]
_ALL += [*_FILES.values(), *_SQLSTATES.values(), *_REFUSED_LOGINS.values(), *_FAILED_LOGINS.values()]


def for_os_error(error: BaseException | None) -> str:
    """Return the remedy for a failed operation on a file, from the errno of `error` or of its direct cause."""
    cause = error and error.__cause__
    return for_errno(getattr(error, "errno", None) or getattr(cause, "errno", None))


def for_errno(number: int | None) -> str:
    return _FILES.get(number, "")


def for_tmpdir(error: BaseException) -> str:
    """Like `for_os_error`, for a file that may as well be in another temporary directory."""
    is_unusable = getattr(error, "errno", None) in (errno.EROFS, errno.EACCES, errno.ENOENT, errno.ENOTDIR)
    return "Set TMPDIR to a writable directory." if is_unusable else for_os_error(error)


def is_bad_address(number: int | None) -> bool:
    """Return whether a socket that failed to listen with this errno could listen on another address."""
    return number in (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EACCES, errno.EINVAL)


def with_remedy(message: str, error: BaseException | None, then: str = "") -> str:
    """Append the remedy for an OSError to the sentences in `message`. The sentence `then` only follows a remedy."""
    remedy = for_os_error(error)
    return sentences(message, remedy, remedy and then)


def for_connection(failure: str) -> str:
    """Return the remedy for the text of a failed connection to a server."""
    return _first_match(_CONNECTIONS, failure)


def for_postgres(sqlstate: str | None, failure: str, role: str = "ROLE") -> str:
    """Return the remedy for an error of PostgreSQL or libpq. Its text `failure` counts only without an SQLSTATE."""
    if sqlstate:
        return _SQLSTATES.get(sqlstate, "").format(role=shlex.quote(role))
    return _first_match(_FAILED_LOGINS, failure)


def for_postgres_schema(sqlstate: str, role: str) -> str:
    """Like `for_postgres`, for a statement that checks or creates the schema during a login."""
    return for_postgres(sqlstate, "", role) or (_FOREIGN_SCHEMA if sqlstate.startswith(_FOREIGN_CLASSES) else "")


def for_refused_login(failure: str) -> str:
    """Return the remedy for a login to PostgreSQL that a retry does not fix, or "" if a retry may succeed."""
    return _first_match(_REFUSED_LOGINS, failure)


def for_etcd_alarms(alarms: str) -> str:
    return ETCD_SPACE if "NOSPACE" in alarms else ""


def for_certificate(verify_code: int | None) -> str:
    """Return the remedy for a certificate of etcd that OpenSSL has rejected with this code."""
    return "Set ca= to the certificate of its issuer." if verify_code in _UNKNOWN_ISSUER else ""


def sentences(*parts: str) -> str:
    return " ".join(filter(None, parts))


def as_reason(failure: str, remedy: str) -> str:
    """Return a failure and its remedy without a final full stop, for a message that quotes them as its reason."""
    return f"{failure}. {remedy.removesuffix('.')}" if remedy else failure


def split_remedy(message: str) -> tuple[str, str]:
    """Split a message before the first of this module's remedies, for a report that shows remedies separately.

    Reasons are stored and passed between processes as text. Any other advice stays in the first part.
    """
    found = (message.find(". " + remedy.partition("{")[0].removesuffix(".")) for remedy in _ALL)
    start = min((index for index in found if index >= 0), default=None)
    if start is None:
        return message, ""
    return message[: start + 1], message[start + 2 :].removesuffix(".") + "."


def _first_match(table: dict[str, str], failure: str) -> str:
    return next((remedy for phrases, remedy in table.items() if re.search(phrases, failure, re.IGNORECASE)), "")
