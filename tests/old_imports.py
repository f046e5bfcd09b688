"""Import paths that the manuals of earlier releases named. mypy checks this file with the source."""

from coord.api.cluster import Cluster as ApiCluster
from coord.cluster import Cluster

same: type[Cluster] = ApiCluster
