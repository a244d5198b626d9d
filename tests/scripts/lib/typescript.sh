# shellcheck shell=bash
# Builds the TypeScript SDK, which the fault and documentation tests use. Sourced by tests/run.

build_typescript_sdk() {
    printf 'v20.19\n%s\n' "$(node --version 2>/dev/null)" | sort -VC ||
        fail "Node.js 20.19 or newer is not installed"
    npm_install shared/sdks/typescript
    npm --prefix shared/sdks/typescript run build
}
