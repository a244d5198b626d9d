# shellcheck shell=bash
# Runs stages, and prints their timings, errors and the summary. Sourced by tests/run.

STAGE=""
STAGE_START=0
TESTS_PASSED=0

usage_error() {
    echo "tests/run: $1; try --help" >&2
    exit 64
}

# Ends the run. The message should say how to fix the problem.
fail() {
    echo "tests/run: $1" >&2
    exit 1
}

# Lanes are separate processes, so they report through files.
start_report() {
    REPORT="$TARGET/report"
    rm -rf "$REPORT"
    mkdir -p "$REPORT"
}

run_stages() { # STAGES
    for STAGE in $1; do
        STAGE_START=$SECONDS
        TESTS_PASSED=0
        printf '\n== %s\n' "$STAGE"
        "stage_$STAGE"
        printf -- '-- %s: %d s\n' "$STAGE" $((SECONDS - STAGE_START))
        printf '%s\t%d\t%d\n' "$STAGE" $((SECONDS - STAGE_START)) "$TESTS_PASSED" >>"$REPORT/stages.tsv"
    done
    STAGE=""
}

# Runs two lanes side by side, and always waits for both, so that no installation is interrupted.
run_phase() { # "STAGES [| STAGES]"
    if [[ "$1" != *"|"* ]]; then
        run_stages "$1"
        return
    fi
    local statuses log="$REPORT/lane.log"
    # The commands of a pipeline run at the same time and, unlike background jobs, receive Ctrl-C.
    set +e
    { exec >"$log" 2>&1; lane "${1#*|}"; } | { lane "${1%|*}" </dev/null; }
    statuses=("${PIPESTATUS[@]}")
    set -e
    # A failure must be at the end of the output, which may be all that a CI system keeps.
    if [ "${statuses[1]}" -eq 0 ] || [ "${statuses[0]}" -ne 0 ]; then cat "$log"; fi
    [ "${statuses[*]}" = "0 0" ] || exit 1
}

lane() { # STAGES
    set -e
    trap on_exit EXIT
    run_stages "$1"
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
    local passed
    passed=$(cut -f 3 "$REPORT/stages.tsv" | sum)
    echo
    awk -F '\t' '{ printf "%s%s %d s", (NR > 1 ? ", " : "stages: "), $1, $2 } END { print "" }' "$REPORT/stages.tsv"
    if [ "$passed" -gt 0 ]; then echo "tests: $passed passed, 0 failed"; fi
    if [ -e "$REPORT/left" ]; then echo "left for --long: $(cat "$REPORT/left")"; fi
    echo "ok: $(($(wc -l <"$REPORT/stages.tsv"))) stages in $SECONDS s"
}
