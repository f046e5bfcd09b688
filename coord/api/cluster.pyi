from coord._features.cluster import Cluster as Cluster
