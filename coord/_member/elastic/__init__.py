"""Member-side components for elastic groups (`voters=`). This package uses no threads, sockets or clocks."""
