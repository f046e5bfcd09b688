"""The interface of a coordinator on an etcd cluster. Needs the extra `coord[etcd]`."""
