# An agent loop: read an issue, search the code, then patch and test until the tests pass. A script
# stands in for the model. Needs sh, sed, grep, awk and diff:
#
#   standfast run examples/code-fix/plan.yaml
#
# The first patch is deliberately wrong. Inspect both rounds afterwards:
#
#   standfast logs TASK test        standfast events TASK

kind: code-fix
goal: Fix the issue and pass the project's tests

steps:
  - id: issue
    uses: exec
    with: { command: [cat, "${{ plan.dir }}/issue.md"] }

  # The project moves between steps as a directory artifact, so the original is never modified.
  - id: checkout
    uses: exec
    with: { command: [cp, -R, "${{ plan.dir }}/project", project] }
    artifact: project

  # This script sets the step's output by writing to $STANDFAST_OUTCOME.
  - id: search
    needs: [issue, checkout]
    uses: exec
    with:
      command: [sh, "${{ plan.dir }}/scripts/search.sh", inputs/checkout/project]
      stdin: "${{ steps.issue.output.stdout }}"

  # The start of the loop. `failure` is null in the first round, and then holds the previous test
  # failure. Every round starts from a clean checkout.
  - id: patch
    needs: [checkout, search]
    uses: exec
    with:
      command: [sh, "${{ plan.dir }}/scripts/patch.sh", "${{ plan.dir }}/fixes"]
      stdin: '${{ failure == null || failure.output == null ? "" : failure.output.stdout }}'
      env:
        FAILURE: '${{ failure == null ? "" : failure.message }}'
        FILE: "${{ steps.search.output.file }}"
        ISSUE: "${{ steps.issue.output.stdout }}"
    artifact: project

  # Checks the syntax before running the tests.
  - id: build
    needs: [patch]
    uses: exec
    with: { command: [sh, inputs/patch/project/build.sh] }
    retry: { max_attempts: 1 }

  # Retrying the same code would not help. A failure instead starts a new round at `patch`, up to
  # three times. After that, the task waits for an operator.
  - id: test
    needs: [patch, build]
    uses: exec
    with: { command: [sh, inputs/patch/project/tests/run.sh] }
    timeout: { attempt: 1m }
    retry: { max_attempts: 1 }
    on_failure: { redo: patch, max: 3 }
    checkpoint: green

  # Produces a diff to review and apply with `git apply` or `patch -p1`.
  - id: diff
    needs: [checkout, patch, test]
    uses: exec
    with:
      command:
        - sh
        - "${{ plan.dir }}/scripts/diff.sh"
        - inputs/checkout/project
        - inputs/patch/project
    artifact: fix.diff

# Bounds the loop and verifies its result independently of the agent.
deadline: { in: 10m, then: fail }
complete_when: steps.test.status == "succeeded" && artifacts["diff/fix.diff"].bytes > 0
