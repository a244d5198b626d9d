# shellcheck shell=bash
# Sourced before each shell block. Maps the commands that a reader would install or build to the
# ones in this checkout, so that the tests neither compile nor download anything.

export STANDFAST_BINARY="$DOCS_BINARY" # For the test kits.
standfast() { PYTHONPATH="$DOCS_ROOT/shared/sdks/python/src:${PYTHONPATH:-}" "$DOCS_BINARY" "$@"; }

PATH="$DOCS_ROOT/tests/e2e/docs/bin:$PATH"

# Provides the TypeScript SDK, the examples, and a git history for the release notes example.
prepare_directory() {
    mkdir node_modules
    ln -s "$DOCS_ROOT/shared/sdks/typescript" node_modules/standfast
    ln -s standfast/node_modules/{ai,zod,@ai-sdk} node_modules/
    tar -c -f - -C "$DOCS_ROOT" --exclude node_modules examples | tar -x -f -
    git init --quiet
    git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false \
        commit --quiet --allow-empty --message "Initial commit"
}

save_variables() { export -p >.variables; }

# shellcheck source=/dev/null
if [ -f .variables ]; then . ./.variables; fi
set -aeuo pipefail
