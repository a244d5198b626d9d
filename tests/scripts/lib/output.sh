# shellcheck shell=bash
# Prints stage timings, errors and the summary. Sourced by tests/run.

STAGES_DONE=0
STAGE=""
STAGE_START=0
TESTS_PASSED=0
LEFT_FOR_LONG=""

usage_error() {
    echo "tests/run: $1; try --help" >&2
    exit 64
}

# Ends the run. The message should say how to fix the problem.
fail() {
    echo "tests/run: $1" >&2
    exit 1
}

run_stage() {
    STAGE="$1"
    STAGE_START=$SECONDS
    printf '\n== %s\n' "$STAGE"
    "stage_$STAGE"
    STAGES_DONE=$((STAGES_DONE + 1))
    printf -- '-- %s: %d s\n' "$STAGE" $((SECONDS - STAGE_START))
    STAGE=""
}

# Reports the failed stage, however deeply nested the failing command was.
on_exit() {
    local code=$?
    if [ "$code" -eq 0 ] || [ -z "$STAGE" ]; then return; fi
    printf '\nfailed: stage %s after %d s\n' "$STAGE" $((SECONDS - STAGE_START))
    if [[ "$STAGE" =~ ^(tests|named|parts|quick)$ ]]; then
        echo "A seeded test prints its seed when it fails. To reproduce the failure:"
        echo "    STANDFAST_TEST_SEED=<seed> ./tests/run <test name>"
    fi
}
trap on_exit EXIT

without_colors() { # FILE
    sed -E $'s/\033\\[[0-9;]*m//g' "$1"
}

# Adds up the numbers on standard input.
sum() {
    awk '{ sum += $1 } END { print sum + 0 }'
}

summary() {
    echo
    if [ "$TESTS_PASSED" -gt 0 ]; then echo "tests: $TESTS_PASSED passed, 0 failed"; fi
    if [ -n "$LEFT_FOR_LONG" ]; then echo "left for --long: $LEFT_FOR_LONG"; fi
    echo "ok: $STAGES_DONE stages in $SECONDS s"
}
