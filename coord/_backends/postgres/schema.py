"""The tables and functions in the database. This module does not need the driver."""

from __future__ import annotations

#: The result of `coord.version()`. A release refuses a schema with a higher version.
VERSION = 1
#: The oldest supported server, which introduced `pg_current_xact_id`.
OLDEST_SERVER = 13

#: The tables have their own schema, because migration generators drop unknown tables from the default schema, and some
#: platforms publish it through an HTTP API. The first key of the advisory locks is "coor" in ASCII.
_SCHEMA = f"""\
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT pg_advisory_xact_lock(1668247410, 0);
DO $install$ BEGIN
IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'coord') THEN
    CREATE SCHEMA coord;
ELSIF EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
              WHERE nspname = 'coord' AND proname = 'version') THEN
    RETURN;
END IF;

-- Rows are never updated. started and writer reveal a restart, a failover or a restored dump.
CREATE TABLE coord.log (
    position bigint NOT NULL,
    wall bigint NOT NULL,
    started timestamptz NOT NULL,
    writer xid NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (group_name, position)
);
CREATE TABLE coord.snapshot (
    position bigint NOT NULL,
    wall bigint NOT NULL,
    part integer NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (group_name, position, part)
);

-- Statistics that were collected while a table was small must not make the planner scan it.
CREATE FUNCTION coord.append(name text, seen bigint, seen_wall bigint, begins_epoch boolean, data bytea)
RETURNS bigint LANGUAGE plpgsql SET lock_timeout = '2s' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    head record;
    allowed boolean;
BEGIN
    IF current_setting('synchronous_commit') = 'off' THEN
        SET LOCAL synchronous_commit = on;
    END IF;
    PERFORM pg_advisory_xact_lock(1668247410, hashtext(name));
    SELECT l.position, wall, started = pg_postmaster_start_time() AND xmin = writer AS intact INTO head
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
    INSERT INTO coord.log VALUES (
        coalesce(head.position, 0) + 1, (extract(epoch FROM clock_timestamp()) * 1e6)::bigint * 1000,
        pg_postmaster_start_time(), pg_current_xact_id()::xid, name, data);
    RETURN coalesce(head.position, 0) + 1;
END $$;

-- A page has up to 1,000 rows and about 1 MiB. Each row is its position, timestamp, length and body.
CREATE FUNCTION coord.read(name text, seen bigint, seen_wall bigint,
    OUT head bigint, OUT intact boolean, OUT known boolean, OUT page text)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    head_wall bigint;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'read_only_sql_transaction';
    END IF;
    SELECT l.position, wall, started = pg_postmaster_start_time() AND xmin = writer INTO head, head_wall, intact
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
CREATE FUNCTION coord.save(
    name text, taken bigint, taken_wall bigint, number integer, data bytea, parts integer, keep_from bigint)
RETURNS void LANGUAGE plpgsql SET lock_timeout = '2s' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coord.log l WHERE group_name = name AND l.position = taken AND wall = taken_wall)
        OR number = 0 AND parts > (SELECT count(*) FROM coord.snapshot s WHERE group_name = name AND s.position = taken)
    THEN
        RETURN;
    END IF;
    INSERT INTO coord.snapshot VALUES (taken, taken_wall, number, name, data) ON CONFLICT DO NOTHING;
    IF number = 0 THEN
        DELETE FROM coord.snapshot s WHERE group_name = name AND s.position < taken;
        DELETE FROM coord.log l WHERE group_name = name AND l.position < keep_from;
    END IF;
END $$;

CREATE FUNCTION coord.version() RETURNS integer LANGUAGE sql AS 'SELECT {VERSION}';
END $install$;
"""


def install(role: str | None = None) -> str:
    """Return SQL that creates the schema unless it exists, and lets `role` use it. It is safe to run concurrently."""
    if role is None:
        return _SCHEMA + "COMMIT;\n"
    quoted = '"' + role.replace('"', '""') + '"'
    return (
        f"{_SCHEMA}GRANT USAGE ON SCHEMA coord TO {quoted};\n"
        f"GRANT SELECT, INSERT, DELETE ON coord.log, coord.snapshot TO {quoted};\n"
        f"GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA coord TO {quoted};\nCOMMIT;\n"
    )
