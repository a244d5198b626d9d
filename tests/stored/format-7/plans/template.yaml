kind: template
wait_for_handlers: true
output: { text: "${{ steps.say.output.stdout }}" }
steps:
  - { id: wait, uses: signal, with: { name: go } }
  - id: say
    needs: [wait]
    uses: exec
    with: { command: [cat] }
    args: { stdin: "naïve ${{ secrets.KEY }}" }
