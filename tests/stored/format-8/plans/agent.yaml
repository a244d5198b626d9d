kind: agent
steps:
  - id: think
    uses: exec
    args:
      command: [sh, -c, 'sed "s/ROUND/$STANDFAST_ROUND/g" > "$STANDFAST_OUTCOME"']
      stdin:
        then:
          - { id: note, uses: exec, args: { command: [echo, round ROUND] } }
          - { id: payROUND, uses: exec, args: { command: [echo, paid in ROUND] }, effect: { class: irreversible } }
