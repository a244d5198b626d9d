# shellcheck shell=bash
# Builds the TypeScript SDK, which the fault and documentation tests use. Sourced by tests/run.

build_typescript_sdk() {
    node --version 2>/dev/null |
        awk -F '[v.]' '{ ok = $2 >= 26 } END { exit !ok }' ||
        fail "Node.js 26 or newer is not installed"
    npm_install shared/sdks/typescript
    npm --prefix shared/sdks/typescript run build
}
