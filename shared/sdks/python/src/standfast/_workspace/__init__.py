"""The worker's side of workspaces: local directories, and their transfer to and from the server."""

from .cache import Workspace, Workspaces

__all__ = ["Workspace", "Workspaces"]
