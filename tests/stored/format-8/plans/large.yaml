kind: large
steps:
  - { id: write, uses: exec, args: { command: [printf, "%270000s.", ""] } }
  - { id: pay, needs: [write], uses: exec, approval: {}, with: { command: [wc, -c], stdin: "${{ steps.write.output.stdout }}" } }
