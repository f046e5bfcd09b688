"""The tables and functions in the database. This module does not need the driver.

An append keeps the group's lock until its commit is on disk. So that the waiting appends can share the next sync, each
first stores its row as an *offer*. The next holder of the lock moves the offers into the log, after its own row.

Offers are rows of coord.snapshot with a negative position and part, and coord.save() stores them. A table or function
of their own would need new grants, and would make `pg_restore --clean` of an older dump fail to drop the schema.
"""

from textwrap import indent

#: The result of `coord.version()`. A release refuses a schema with a higher version.
VERSION = 1
#: Counts the changes that older releases can use, and that this release can do without. They only replace the bodies of
#: functions, which locks no table, needs no new privilege, and does not affect logical replication.
REVISION = 4
#: The first revision with offers.
OFFERS_REVISION = 3
#: The older revisions are `OUTDATED`. From this one on, they are merely slower than `REVISION`.
SAFE_REVISION = 2
#: The oldest supported server, which introduced `pg_current_xact_id`.
OLDEST_SERVER = 13

#: What revision 1 lacks, and the remedy.
OUTDATED = "the schema coord is from an older release, so tokens can fall after a rollback to a copy of the database"
UPGRADE = 'Have an administrator run `coord schema | psql "$ADMIN_URL"`. The workers can keep running.'

#: Returns the installed revision, or 0 if there is no schema.
FIND_REVISION = """SELECT coalesce(max(coalesce(substring(prosrc FROM 'revision ([0-9]+)')::int, 1)), 0)
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace WHERE nspname = 'coord' AND proname = 'version'"""
#: Returns the names of the publications that include coord's tables or all future tables, or NULL.
FIND_PUBLICATIONS = """SELECT string_agg(quote_ident(pubname), ', ' ORDER BY pubname) FROM pg_publication
    WHERE puballtables OR pubname IN (SELECT pubname FROM pg_publication_tables WHERE schemaname = 'coord')"""

#: A template copy has the same server and transaction ids, so the database's OID is added to the start time. Shared
#: hosts may deny access to pg_database.
_STAMP = """pg_postmaster_start_time() + interval '1 microsecond'
        * (pg_get_object_address('database', ARRAY[current_database()::text], '{}')).objid::bigint"""
#: Revision 1 stored the plain start time. Rejecting its rows would make the upgrade look like a restart.
_IS_INTACT = "started IN (stamp, pg_postmaster_start_time()) AND xmin = writer"
#: When the server received the current message, in microseconds. It is the same in all of the message's transactions.
_ARRIVAL = "(date_part('epoch', statement_timestamp()) * 1e6)::bigint"
#: Only the committer learns that its wait for a synchronous standby was cancelled, so it must not commit for others.
_HAS_NO_STANDBY = "current_setting('synchronous_standby_names') = ''"
#: Microseconds after which no append takes an offer. A new epoch deletes the younger offers, and a snapshot the older
#: ones. If a snapshot deleted a younger one, it would block the append that takes it.
_OFFER_AGE = 60_000_000
#: Waiting for a table could deadlock with `pg_restore --single-transaction`, which locks them in the other order.
_LOCK_TABLES = "LOCK coord.log, coord.snapshot IN ROW EXCLUSIVE MODE NOWAIT"
#: Statistics that were collected while a table was small must not make the planner scan it. Each query then has only
#: one possible plan, which need not be made again for every call.
_PLANS = "SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan"

#: The tables have their own schema, because migration generators drop unknown tables from the default schema, and some
#: platforms publish it through an HTTP API.
_TABLES = """\
IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'coord') THEN
    CREATE SCHEMA coord;
END IF;
-- Rows are never updated. started and writer reveal a restart, a failover, a restored dump or a copy.
CREATE TABLE coord.log (
    position bigint NOT NULL,
    wall bigint NOT NULL,
    started timestamptz NOT NULL,
    writer xid NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (group_name, position)
);
-- A negative position is an offer: a row that waits to be appended to the log, with its negated time and process id.
CREATE TABLE coord.snapshot (
    position bigint NOT NULL,
    wall bigint NOT NULL,
    part integer NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (group_name, position, part)
);
"""

#: The first key of the advisory locks is "coor" in ASCII.
_FUNCTIONS = f"""\
CREATE OR REPLACE FUNCTION coord.append(name text, seen bigint, seen_wall bigint, begins_epoch boolean, data bytea)
RETURNS bigint LANGUAGE plpgsql SET lock_timeout = '2s'
{_PLANS} AS $$
DECLARE
    stamp timestamptz := {_STAMP};
    shares boolean := NOT begins_epoch AND {_HAS_NO_STANDBY};
    arrival bigint := {_ARRIVAL};
    locked bigint;
    own bigint;
    head record;
    allowed boolean;
BEGIN
    IF current_setting('synchronous_commit') = 'off' THEN
        SET LOCAL synchronous_commit = on;
    END IF;
    PERFORM pg_advisory_xact_lock(1668247410, hashtext(name));
    -- An earlier holder of the lock may have committed this row from its offer.
    IF shares THEN
        SELECT l.position INTO own FROM coord.log l
        WHERE group_name = name AND l.position > seen AND wall >= arrival * 1000 AND body = data;
        IF FOUND THEN
            RETURN own;
        END IF;
    END IF;
    SELECT l.position, wall, {_IS_INTACT} AS intact INTO head
    FROM coord.log l WHERE group_name = name ORDER BY l.position DESC LIMIT 1;
    IF NOT FOUND THEN
        allowed := begins_epoch AND seen = 0;
    ELSIF head.position = seen THEN
        allowed := head.wall = seen_wall AND (head.intact OR begins_epoch);
    ELSE
        allowed := head.intact AND EXISTS (
            SELECT FROM coord.log l WHERE group_name = name AND l.position = seen AND wall = seen_wall);
    END IF;
    IF NOT allowed THEN
        RETURN 0;
    END IF;
    own := coalesce(head.position, 0) + 1;
    locked := (date_part('epoch', clock_timestamp()) * 1e6)::bigint;
    INSERT INTO coord.log VALUES (own, locked * 1000, stamp, pg_current_xact_id()::xid, name, data);
    IF begins_epoch THEN
        -- These offers were checked against a log that may have been replaced. No append takes the older ones, and
        -- behind a long transaction, their range contains every offer that has been deleted since it began.
        DELETE FROM coord.snapshot s WHERE group_name = name AND s.position <= {_OFFER_AGE} - locked;
    ELSIF shares THEN
        BEGIN
            {_LOCK_TABLES};
        EXCEPTION WHEN lock_not_available THEN
            RETURN own;
        END;
        -- Only the offers from this call's own wait are taken, because older ones may have been abandoned. So may
        -- later ones, if the clock was set back. They are discarded before the clock reaches them again.
        IF EXISTS (SELECT FROM coord.snapshot s WHERE group_name = name AND s.position <= -arrival) THEN
            WITH offers AS (
                DELETE FROM coord.snapshot s WHERE group_name = name AND s.position <= -arrival
                RETURNING s.position, body)
            INSERT INTO coord.log
            SELECT own + row_number() OVER (ORDER BY o.position DESC), locked * 1000,
                stamp, pg_current_xact_id()::xid, name, body
            FROM offers o WHERE o.position BETWEEN -locked AND {_OFFER_AGE} - locked AND body <> data;
        END IF;
    END IF;
    RETURN own;
END $$;

-- A page has up to 1,000 rows and about 1 MiB. Each row is its position, timestamp, length and body.
CREATE OR REPLACE FUNCTION coord.read(name text, seen bigint, seen_wall bigint,
    OUT head bigint, OUT intact boolean, OUT known boolean, OUT page text)
LANGUAGE plpgsql STABLE
{_PLANS} AS $$
DECLARE
    stamp timestamptz := {_STAMP};
    head_wall bigint;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'read_only_sql_transaction';
    END IF;
    SELECT l.position, wall, {_IS_INTACT}
    INTO head, head_wall, intact
    FROM coord.log l WHERE group_name = name ORDER BY l.position DESC LIMIT 1;
    head := coalesce(head, 0);
    IF seen >= head THEN
        known := seen = head AND seen_wall = coalesce(head_wall, 0);
        RETURN;
    END IF;
    SELECT seen = 0 OR wall = seen_wall INTO known
    FROM coord.log l WHERE group_name = name AND l.position = greatest(seen, 1);
    IF known THEN
        SELECT encode(string_agg(int8send(p) || int8send(wall) || int4send(length(body)) || body, '' ORDER BY p), 'hex')
        INTO page FROM (
            SELECT l.position AS p, wall, body, sum(length(body)) OVER (ORDER BY l.position) - length(body) AS before
            FROM coord.log l WHERE group_name = name AND l.position > seen ORDER BY l.position LIMIT 1000
        ) AS later WHERE before < 1048576;
    END IF;
END $$;

-- The header is part 0. It completes a snapshot, so a failover during the upload must not let it be stored.
-- If taken is negative, data is instead offered as a row that may follow the row at -taken.
CREATE OR REPLACE FUNCTION coord.save(
    name text, taken bigint, taken_wall bigint, number integer, data bytea, parts integer, keep_from bigint)
RETURNS void LANGUAGE plpgsql SET lock_timeout = '2s'
{_PLANS} AS $$
BEGIN
    IF taken < 0 THEN
        IF {_HAS_NO_STANDBY}
            AND NOT pg_try_advisory_xact_lock_shared(1668247410, hashtext(name))
        THEN
            BEGIN
                {_LOCK_TABLES};
            EXCEPTION WHEN lock_not_available THEN
                RETURN;
            END;
            PERFORM FROM coord.log l WHERE group_name = name AND l.position = -taken AND wall = taken_wall;
            IF FOUND THEN
                -- No process acts on an offer, so it needs no sync.
                SET LOCAL synchronous_commit = off;
                INSERT INTO coord.snapshot
                VALUES (-{_ARRIVAL}, 0, -pg_backend_pid(), name, data);
            END IF;
        END IF;
        RETURN;
    END IF;
    IF NOT EXISTS (SELECT FROM coord.log l WHERE group_name = name AND l.position = taken AND wall = taken_wall)
        OR number = 0 AND parts > (SELECT count(*) FROM coord.snapshot s WHERE group_name = name AND s.position = taken)
    THEN
        RETURN;
    END IF;
    INSERT INTO coord.snapshot VALUES (taken, taken_wall, number, name, data) ON CONFLICT DO NOTHING;
    IF number = 0 THEN
        DELETE FROM coord.snapshot s WHERE group_name = name AND s.position < taken
            AND s.position > {_OFFER_AGE} - {_ARRIVAL};
        DELETE FROM coord.log l WHERE group_name = name AND l.position < keep_from;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION coord.version() RETURNS integer LANGUAGE sql AS 'SELECT {VERSION} /* revision {REVISION} */';
"""


def why_not_published(publications: str, role: str) -> str:
    """Return the reason for not creating the tables, and the remedy."""
    return (
        f"the publication {publications} would include the new tables, and logical replication stops at a table that "
        "a subscriber lacks. Nothing was changed. Run the SQL from `coord schema` on each subscribing database, and "
        f"then the SQL from `coord schema --subscribers-ready --role {role}` on this database"
    )


#: It follows the creation of the tables, so it also finds a publication of the schema coord.
_REFUSE_PUBLISHED = f"""\
publications := ({FIND_PUBLICATIONS});
IF publications IS NOT NULL THEN
    RAISE '{why_not_published("%", "ROLE")}', publications;
END IF;
"""


def install(role: str | None = None, *, subscribers_ready: bool = False) -> str:
    """Return SQL that creates or upgrades the schema, and lets `role` use it. It is safe to run concurrently.

    Unless `subscribers_ready` is true, the SQL fails instead of creating tables that would be published.
    """
    creation = _TABLES if subscribers_ready else _TABLES + _REFUSE_PUBLISHED
    script = f"""\
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT pg_advisory_xact_lock(1668247410, 0);
DO $install$
DECLARE
    revision integer := ({FIND_REVISION});
    publications text;
BEGIN
IF revision = 0 THEN
{indent(creation, "    ")}ELSIF revision >= {REVISION} THEN
    RETURN;
ELSIF coord.version() > {VERSION} THEN
    RETURN;
END IF;

{_FUNCTIONS}END $install$;
"""
    if role is None:
        return script + "COMMIT;\n"
    quoted = '"' + role.replace('"', '""') + '"'
    return (
        f"{script}GRANT USAGE ON SCHEMA coord TO {quoted};\n"
        f"GRANT SELECT, INSERT, DELETE ON coord.log, coord.snapshot TO {quoted};\n"
        f"GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA coord TO {quoted};\nCOMMIT;\n"
    )
