#!/bin/sh
# Patches $FILE in a copy of the checked out project, with one of the fixes in the folder $1.
#
# Stands in for a model. It picks the fix whose description shares the most words with the issue or,
# in later rounds, with the test failures on standard input. The issue mentions an exclamation mark,
# so the first pick treats the symptom. The test failures then reveal the cause.
set -eu
LC_ALL=C
export LC_ALL
. "$(dirname "$0")/words.sh"

[ -z "$FAILURE" ] || echo "the last round: $FAILURE" >&2

failed=$(grep '^not ok' || :)
printf '%s\n' "${failed:-$ISSUE}" | words >known-words

best=
most=0
for fix in "$1"/*.sed; do
    common=$(sed -n 's/^# about: //p' "$fix" | words | grep -cxF -f known-words || :)
    echo "$common words in common with ${fix##*/}" >&2
    if [ "$common" -gt "$most" ]; then
        best=$fix
        most=$common
    fi
done

if [ -z "$best" ]; then
    echo "no fix matches" >&2
    exit 1
fi

cp -R inputs/checkout/project project
chmod -R u+w project
sed -f "$best" "inputs/checkout/project/$FILE" >"project/$FILE"
if cmp -s "inputs/checkout/project/$FILE" "project/$FILE"; then
    echo "${best##*/} changes nothing in $FILE" >&2
    exit 1
fi

# A single line of standard output becomes the step's summary.
echo "round $STANDFAST_ROUND takes ${best##*/}"
