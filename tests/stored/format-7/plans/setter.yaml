kind: setter
steps:
  - id: set
    uses: exec
    args: { command: [sh, -c, 'cat > "$STANDFAST_OUTCOME"'], stdin: { task_result: 42 } }
  - { id: wait, needs: [set], uses: signal, with: { name: go } }
