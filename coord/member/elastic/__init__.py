"""The member-side parts of elastic groups (`voters=`). They use no threads, sockets or clocks."""
