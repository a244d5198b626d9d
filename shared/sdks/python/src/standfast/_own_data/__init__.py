"""Records the changes that tools, closures and methods make to the data of their task."""
