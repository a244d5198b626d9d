#!/bin/sh
# Writes the differences between the directories $1 and $2 to fix.diff.
set -eu

cp -R "$1" a
cp -R "$2" b

# Exit code 1 means that there are differences. With 0, the fix changed nothing.
code=0
diff -ruN a b >with-times.diff || code=$?
if [ "$code" -ne 1 ]; then
    echo "diff ended with code $code" >&2
    exit 1
fi

# Removes the timestamps, which only show when the files were copied.
tab=$(printf '\t')
sed -e "/^diff /{n;s/$tab.*//;n;s/$tab.*//;}" with-times.diff >fix.diff

cat fix.diff >&2
echo "files changed: $(grep -c '^diff ' fix.diff)"
