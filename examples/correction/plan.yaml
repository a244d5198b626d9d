# Writes a price report and announces it by email. Correcting one price reruns two of the seven
# steps without sending a second email. Needs sh:
#
#   standfast run examples/correction/plan.yaml
#   standfast correct TASK --output birch='{"stdout": "12 € a month"}'
#   standfast run --resume TASK

kind: price-report
goal: Report competitor prices and notify the reader
input: { reader: ana }

steps:
  - id: title
    uses: exec
    with: { command: [echo, What competitors charge] }
  - id: address
    uses: exec
    with: { command: [echo, "${{ input.reader }}@example.com"] }

  - id: alder
    uses: exec
    with: { command: [echo, 8 € a month] }
  # The mistake: this is the annual price.
  - id: birch
    uses: exec
    with: { command: [echo, 144 € a month] }
  - id: cedar
    uses: exec
    with: { command: [echo, 9 € a month] }

  - id: report
    needs: [title, alder, birch, cedar]
    uses: exec
    with:
      command: [sh, -c, "cat > REPORT.md"]
      stdin: |
        # ${{ steps.title.output.stdout }}

        - Alder: ${{ steps.alder.output.stdout }}
        - Birch: ${{ steps.birch.output.stdout }}
        - Cedar: ${{ steps.cedar.output.stdout }}
    artifact: REPORT.md

  # After a correction, the request is unchanged, so the step reuses its stored receipt.
  - id: mail
    needs: [report, address]
    uses: exec
    with:
      command: [sh, -c, 'echo "To $1: the report is ready" >> "$0"', "${{ plan.dir }}/outbox.txt",
                "${{ steps.address.output.stdout }}"]
    effect: { class: irreversible, target: the reader, says: Mails that the report is ready }
