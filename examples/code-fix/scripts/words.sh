# shellcheck shell=sh
# Sourced by the other scripts.

# Prints the distinct words of standard input, one per line, omitting short ones.
words() {
    tr '[:upper:]' '[:lower:]' | tr -cs '[:lower:]' '\n' | awk 'length >= 4' | sort -u
}
