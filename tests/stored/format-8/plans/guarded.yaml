kind: guarded
input: { usd: "10" }
steps:
  - { id: ask, uses: approval, with: { says: Pay } }
  - { id: pay, needs: [ask], uses: exec, with: { command: [echo, "${{ input.usd }}"] } }
