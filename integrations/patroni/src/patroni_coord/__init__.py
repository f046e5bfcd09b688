"""Patroni without etcd: its store, on a coord group whose members the Patronis run themselves."""
