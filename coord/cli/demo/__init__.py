"""`coord demo`: a local three-member group that demonstrates a leader failover."""
