"""The services that a member provides to its clients."""
