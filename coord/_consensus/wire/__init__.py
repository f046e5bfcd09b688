"""The wire protocol: message types and their encodings."""
