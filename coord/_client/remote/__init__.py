"""The client engine, which keeps no replica of the state and sends its requests through one member."""
