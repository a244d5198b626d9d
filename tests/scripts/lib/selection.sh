# shellcheck shell=bash
# The stages that build and run only some tests: by name, by change, or by part. Sourced by tests/run.

select_tests() {
    require_programs python3 python3 >&2
    python3 -B tests/scripts/lib/select_tests.py "$@"
}

# Prints the arguments of the selection's lines of one kind.
selected() { # KIND SELECTION
    sed -n "s|^$1 ||p" <<<"$2"
}

# Provides what a suite in tests/ uses, once per run.
PREPARED=""
prepare_suite() { # SUITE
    local need needs=""
    case "$1" in
        conformance | integration) needs="stage_services" ;;
        e2e | faults) needs="stage_services use_python stage_typescript build_programs" ;;
    esac
    for need in $needs; do
        if ! contains "$PREPARED" "$need"; then "$need"; fi
        PREPARED="$PREPARED $need"
    done
}

build_programs() {
    cargo build --workspace --bins --examples --locked
}

# With --workspace, Cargo selects the same features as for a full run, and reuses its build.
suite_tests() { # SUITE [FILTER]…
    prepare_suite "$1"
    rust_tests --workspace --test "$1" -- "${@:2}"
}

python_tests() { # PYTEST_ARGUMENT…
    local log="$TARGET/python-tests.log"
    use_python
    build_binary
    use_rabbitmq
    (cd "$PYTHON_SDK" && PYTHONPATH=$PWD/src "$STANDFAST_TEST_PYTHON" -B -m pytest -q "$@") | tee "$log"
    TESTS_PASSED=$((TESTS_PASSED + $(without_colors "$log" | sed -nE 's/^([0-9]+) passed.*/\1/p' | sum)))
}

node_tests() { # FOLDER [FILE]…
    build_typescript_sdk
    use_python
    [ "$1" = "$CONSOLE" ] || use_rabbitmq
    build_binary
    vitest "$@"
}

# shellcheck disable=SC2046,SC2086  # selections are lists of words
stage_named() {
    local selection package kind name files expression options=()
    selection=$(select_tests named "${FILTERS[@]}")
    while read -r -u 3 package kind name; do
        case "$kind" in
            test)
                prepare_suite "$name"
                options+=(--test "$name")
                ;;
            bin) options+=(--bin "$name") ;;
            lib) options+=(--lib) ;;
        esac
    done 3< <(selected rust "$selection" | awk '$2 != "lib" || !seen++')
    # Selecting a package instead would change the features of dependencies, and rebuild them.
    if [ ${#options[@]} -gt 0 ]; then rust_tests --workspace "${options[@]}" -- "${FILTERS[@]}"; fi
    files=$(selected python "$selection")
    if [ -n "$files" ]; then
        expression=$(printf '%s or ' "${FILTERS[@]}")
        python_tests $files -k "${expression% or }"
    fi
    for package in "$TYPESCRIPT_SDK" "$CONSOLE"; do
        files=$(selected "node $package" "$selection")
        if [ -n "$files" ]; then node_tests "$package" $files; fi
    done
    [ "$TESTS_PASSED" -gt 0 ] || fail "no test matches ${FILTERS[*]}"
}

# shellcheck disable=SC2046,SC2086  # selections are lists of words
stage_quick() {
    local selection packages suite package
    selection=$(select_tests changed)
    echo "${selection:-nothing differs from main}"
    if grep -qx scripts <<<"$selection"; then stage_scripts; fi
    packages=$(selected package "$selection")
    if [ -n "$packages" ]; then rust_tests $(printf -- '-p %s ' $packages) --tests --; fi
    for suite in $(selected module "$selection" | cut -d ' ' -f 1 | sort -u); do
        suite_tests "$suite" $(selected "module $suite" "$selection")
    done
    for package in $(selected node "$selection"); do
        build_typescript_sdk
        check_node_package "$package"
        node_tests "$package"
    done
}

stage_parts() {
    local part
    for part in $PARTS; do
        if [ "$part" = unit ]; then
            rust_tests --workspace --exclude standfast-tests --tests --
        else
            suite_tests "$part"
        fi
    done
}
