# shellcheck shell=bash
# Replacements for GNU tools that macOS lacks.
#
# Scripts must also run in macOS's bash 3.2. It has no `mapfile` or associative arrays, rejects an
# empty "${array[@]}" under `set -u`, and ignores a failed [[ test ]] under `set -e`.

# The path need not exist.
absolute_path() { # PATH
    case "$1" in
        /*) echo "$1" ;;
        *) echo "$PWD/$1" ;;
    esac
}

# Takes the arguments of `sha256sum`.
sha256() {
    if command -v shasum >/dev/null; then shasum -a 256 "$@"; else sha256sum "$@"; fi
}
