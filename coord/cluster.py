"""An alias of `coord.Cluster`, for programs that import it as `coord.cluster.Cluster`."""

from coord._features.cluster import Cluster

__all__ = ["Cluster"]
