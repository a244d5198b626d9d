#!/bin/sh
# Finds the script in the directory $1 with the most lines that match a word of the issue on
# standard input.
set -eu
LC_ALL=C
export LC_ALL
. "$(dirname "$0")/words.sh"

words >issue-words
best=
most=0
for path in "$1"/*.sh; do
    lines=$(grep -ciF -f issue-words "$path" || :)
    echo "$lines lines of ${path##*/} match the issue" >&2
    if [ "$lines" -gt "$most" ]; then
        best=${path##*/}
        most=$lines
    fi
done

if [ -z "$best" ]; then
    echo "no script matches the issue" >&2
    exit 1
fi
printf '{ "output": { "file": "%s", "lines": %d } }\n' "$best" "$most" >"$STANDFAST_OUTCOME"
