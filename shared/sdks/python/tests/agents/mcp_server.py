"""An MCP server on standard I/O that appends each order to the file that it is given."""

import sys

from mcp.server.mcpserver import MCPServer

server = MCPServer("shop", log_level="ERROR")


@server.tool()
def order(item: str) -> str:
    """Orders an item."""
    with open(sys.argv[1], "a") as ledger:
        print(item, file=ledger)
    return f"ordered {item}"


if __name__ == "__main__":
    server.run()
