# Starts a child task for each competitor, and writes a report even though one fails: the page for
# `cedar` is deliberately missing. Needs sh, sed and cat:
#
#   standfast run examples/research/plan.yaml
#
# Afterwards:
#
#   standfast children TASK

kind: research
goal: What our competitors charge, from their own pages
input: { competitors: [alder, birch, cedar] }

steps:
  # Each item gets a child task with its own steps, retries and history.
  - id: competitors
    uses: task
    join: settled # wait for all child tasks, and tolerate failures
    with:
      each: "${{ input.competitors }}"
      plan:
        kind: competitor
        steps:
          - id: read
            uses: exec
            with: { command: [cat, "${{ plan.dir }}/pages/${{ each.value }}.html"] }
            retry: { max_attempts: 1 }
          # The last step's output is the child task's result.
          - id: summarize
            needs: [read]
            uses: exec
            with:
              command: [sh, "${{ plan.dir }}/summarize.sh"]
              stdin: "${{ steps.read.output.stdout }}"

  # Results are in the same order as the items.
  - id: report
    needs: [competitors]
    uses: exec
    with:
      command: [sh, -c, "cat > REPORT.md"]
      stdin: |
        # What competitors charge

        ${{ steps.competitors.output.results.map(r, r.status == "completed" ?
            r.output.stdout : "- no page could be read: see task " + r.task).join("\n") }}

        ${{ steps.competitors.output.completed }} of ${{ steps.competitors.output.total }} pages read.
    artifact: REPORT.md

complete_when: artifacts["report/REPORT.md"].bytes > 0
