"""Cases in which the clients of all protocols share a server."""
