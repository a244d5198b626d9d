#!/bin/sh
# Starts the shop's server on a free port, runs the plan against it, stops the server.
#
# Arguments are forwarded, as in `run.sh --json`. Uses the binary in $STANDFAST or on the PATH, or
# else builds it.
set -eu
here=$(cd "$(dirname "$0")" && pwd)

scratch=$(mktemp -d)
server=
# shellcheck disable=SC2317 # the trap calls it
tidy() {
    if [ -n "$server" ]; then
        kill "$server" 2>/dev/null || :
        wait "$server" 2>/dev/null || :
    fi
    rm -rf "$scratch"
}
trap tidy EXIT
# Lets Standfast handle the signal, so that the script returns its exit code.
trap : INT TERM

# The server prints its address once it is ready.
mkfifo "$scratch/address"
python3 "$here/server.py" --port 0 >"$scratch/address" 2>"$scratch/requests" &
server=$!
base_url=
read -r base_url <"$scratch/address" || :
if [ -z "$base_url" ]; then
    echo "the server did not start:" >&2
    cat "$scratch/requests" >&2
    exit 1
fi

set -- run "$here/plan.yaml" --allow-private-addresses --input "base_url=$base_url" "$@"
if [ -n "${STANDFAST:-}" ]; then
    set -- "$STANDFAST" "$@"
elif command -v standfast >/dev/null; then
    set -- standfast "$@"
else
    set -- cargo run --quiet --manifest-path "$here/../../Cargo.toml" -p standfast -- "$@"
fi

code=0
"$@" || code=$?
exit "$code"
