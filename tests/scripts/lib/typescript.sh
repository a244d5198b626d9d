# shellcheck shell=bash
# Builds the TypeScript SDK, whose workers the kill and chaos tests run. Sourced by tests/run.

build_typescript_sdk() {
    printf 'v20.19\n%s\n' "$(node --version 2>/dev/null)" | sort -VC ||
        missing "Node.js 20.19 or newer is not installed"
    npm --prefix shared/sdks/typescript ci --no-audit --no-fund
    npm --prefix shared/sdks/typescript run build
}
