"""Finding a server, sending requests to it and retrying them."""
