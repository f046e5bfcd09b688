"""An alias of `coord.Cluster`, for programs that import it as `coord.cluster.Cluster`."""

from coord.api.cluster import Cluster

__all__ = ["Cluster"]
