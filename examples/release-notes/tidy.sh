#!/bin/sh
# Removes this task's preview from the directory $1, and the directory if it is then empty.
set -eu

rm -f "$1/$STANDFAST_TASK.md"
rmdir "$1" 2>/dev/null || :
