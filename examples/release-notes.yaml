# Drafts release notes from this repository's history, checks them, and publishes them after
# approval. Needs git and sh:
#
#   standfast run examples/release-notes.yaml
#   standfast run examples/release-notes.yaml --yes      # approves automatically
#   standfast run examples/release-notes.yaml --input count=5
#
# After an interruption, `standfast run --resume` continues without repeating finished steps.

kind: release-notes
goal: Release notes of the last commits, grouped by area

# Defaults for `--input NAME=VALUE`. Templates read them as `input.NAME`.
input: { count: 20 }

steps:
  # `exec` uses no shell, so values cannot inject commands. `plan.dir` is this file's directory.
  # `safe.directory` lets git read a clone that another user owns.
  - id: log
    uses: exec
    with:
      command:
        - git
        - -c
        - safe.directory=*
        - -C
        - "${{ plan.dir }}"
        - log
        - --no-merges
        - --no-show-signature
        - --max-count=${{ input.count }}
        - --format=%h%x09%s         # hash, tab, subject
    timeout: { attempt: 30s }
    retry: { max_attempts: 1 }      # a retry cannot fix a missing repository
    on_failure: fail                # fail instead of waiting for an operator

  # `needs` sets the order and makes the earlier step's output available.
  - id: draft
    needs: [log]
    uses: exec
    with:
      command: [sh, "${{ plan.dir }}/release-notes/draft.sh"]
      stdin: "${{ steps.log.output.stdout }}"
      env: { PREVIEW: "${{ plan.dir }}/release-notes/.draft" }
    artifact: RELEASE_NOTES.md      # a file or directory to keep
    checkpoint: drafted             # a named target for rewinds and forks
    retry: { max_attempts: 4, backoff: 1s, factor: 2, max_backoff: 1m, max_elapsed: 10m }

  # A separate step checks the draft. It finds the artifact at inputs/STEP/NAME.
  - id: check
    needs: [log, draft]
    uses: exec
    with:
      command: [sh, "${{ plan.dir }}/release-notes/check.sh", inputs/draft/RELEASE_NOTES.md]
      stdin: "${{ steps.log.output.stdout }}"
    timeout: { attempt: 30s }

  # Waits for approval. `run` prompts in the terminal; other approvers use `standfast inbox`.
  - id: publish
    needs: [draft, check]
    uses: exec
    with:
      command: [cp, inputs/draft/RELEASE_NOTES.md, "${{ plan.dir }}/release-notes/published.md"]
    effect: { class: idempotent, target: published.md, says: Publish the release notes }
    undo: { uses: exec, with: { command: [rm, -f, "${{ plan.dir }}/release-notes/published.md"] } }
    approval:
      scope: one file, ${{ string(artifacts["draft/RELEASE_NOTES.md"].bytes) }} bytes
      evidence: [draft/RELEASE_NOTES.md, "${{ steps.check.output.stdout }}"]
      uncertain: the wording is drafted by a script
      consequences: { reputation: readers will quote it }
      expires: 24h
      unattended: true              # allows `run --yes` to approve

# Runs whether the task completes, fails or is cancelled.
finally:
  - id: tidy
    uses: exec
    with:
      command: [sh, "${{ plan.dir }}/release-notes/tidy.sh", "${{ plan.dir }}/release-notes/.draft"]

# The task only completes if these checks pass.
artifacts: [draft/RELEASE_NOTES.md]
complete_when: steps.check.status == "succeeded" && artifacts["draft/RELEASE_NOTES.md"].bytes > 0
