"""`coord demo`: three local workers that elect a leader, share a lock and a flag, and survive the leader's death."""
