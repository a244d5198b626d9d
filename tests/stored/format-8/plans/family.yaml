kind: family
lease: { limits: { usd: 1 } }
steps:
  - id: all
    uses: task
    with:
      each: [a, b]
      plan:
        kind: child
        steps:
          - id: spend
            uses: exec
            args: { command: [sh, -c, 'cat > "$STANDFAST_OUTCOME"'], stdin: { cost: { usd: "0.25" } } }
          - { id: wait, needs: [spend], uses: signal, with: { name: go } }
