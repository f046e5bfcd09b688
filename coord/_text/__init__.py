"""Text as people type and read it: lists, durations, times, escapes and masked passwords."""
