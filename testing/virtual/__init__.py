"""Time, an event loop, files and sockets that exist only in memory, so that one seed reproduces a run."""
