"""A Patroni DCS that needs no etcd. The Patroni processes run the members of a coord group themselves."""
