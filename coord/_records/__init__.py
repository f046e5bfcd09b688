"""The records that jobs, shards and elections store in a group. No I/O and no clocks."""
