#!/bin/sh
# Checks the syntax of the shell scripts.
set -eu
cd "$(dirname "$0")"

files=0
for file in *.sh tests/*.sh; do
    sh -n "$file"
    files=$((files + 1))
done
echo "$files files parse"
