# shellcheck shell=bash
# Handles --help by printing the header comment of the script that sources this file.

case "${1:-}" in
    --help | -h)
        sed -nE '1d; /^#/!q; s/^# ?//p' "$0"
        exit 0
        ;;
esac
